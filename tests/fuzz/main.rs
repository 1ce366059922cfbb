//! Whatever bytes arrive from a disk, another member, a client or an operator: nothing panics, nothing grows or lasts
//! without bound, what is read is read again from what it writes, and what is refused changed nothing. One function a
//! target; the inputs are mutations of valid values. `SEEDS`, `FROM` and `HOURS` choose how many.

mod corpus;
mod mutate;
mod runner;
mod schema;
mod shape;
mod targets;

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(otherwise)
}
