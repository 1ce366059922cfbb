//! Fuzz tests for input from disks, other members, clients and operators.
//!
//! For any input, the code must not panic or use unbounded time or memory. A value that decodes
//! must survive a round trip, and a rejected input must change nothing.
//!
//! Each test in `targets` feeds mutations of valid values to one decoder or parser. `schema` runs
//! schemathesis against a live member. The environment variables `SEEDS` (number of inputs), `FROM`
//! (first input) and `HOURS` (minimum duration) control a run.

// The corpus comes from the logs and ledgers of the simulation, so its modules are included here.
// Much of their code is unused in this test binary.
#[allow(dead_code)]
#[path = "../simulation/coverage.rs"]
mod coverage;
#[allow(dead_code)]
#[path = "../simulation/faults.rs"]
mod faults;
#[allow(dead_code)]
#[path = "../simulation/invariants/mod.rs"]
mod invariants;
#[allow(dead_code)]
#[path = "../simulation/met.rs"]
mod met;
#[allow(dead_code)]
#[path = "../simulation/oracle.rs"]
mod oracle;
#[path = "../simulation/random.rs"]
mod random;
#[allow(dead_code)]
#[path = "../simulation/setting.rs"]
mod setting;
#[allow(dead_code)]
#[path = "../simulation/trace.rs"]
mod trace;
#[allow(dead_code)]
#[path = "../simulation/world/mod.rs"]
mod world;

#[allow(dead_code)]
#[path = "../faces/core.rs"]
mod memory;

#[allow(dead_code)]
#[path = "../doors/rig.rs"]
mod rig;
#[allow(dead_code)]
#[path = "../doors/scene.rs"]
mod scene;
#[path = "../support/mod.rs"]
mod support;

mod corpus;
mod mutate;
mod runner;
mod schema;
mod shape;
mod targets;

/// Reads a number from an environment variable, with a default.
fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(otherwise)
}
