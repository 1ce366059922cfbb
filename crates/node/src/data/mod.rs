//! What happens to a node's data when its database restarts. `docs/internals/data-checks.md` states
//! the rules.
//!
//! Each layer imports only the ones before it, which `tests/docs/layers.rs` checks:
//!
//! 1. The model crate's `data`: readings, copies, trials, and the reasons and findings for an operator.
//! 2. `records`: the durable state, and its transitions.
//! 3. `evidence`: what counts and trials show about the data.
//! 4. `decision`: pure functions that choose between a start, a restore and a refusal, and that judge
//!    the result.
//! 5. `procedure`: the steps. They gather the facts and carry out each decision through
//!    `host::DataHost`, so the daemon and the simulation run the same code.

mod decision;
mod evidence;
pub mod procedure;
pub mod records;

pub use self::decision::{carry_step, fence, follow_up};
pub use self::evidence::{level_tables, missed_writes, outage, replication, row_gaps};
pub use self::procedure::host;
