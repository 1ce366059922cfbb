//! The *data checks*, which keep a restart of the database from losing data. A host counts the records,
//! tries the new binary on a scratch copy (a *trial*), copies the files, and counts again after the
//! restart. `docs/internals/data-checks.md` states the rules.
//!
//! Each layer imports only the ones before it, which `tests/docs/layers.rs` checks:
//!
//! 1. `data` in the `model` crate: the types for record counts, copies and trials, and the refusals and
//!    findings that an operator sees.
//! 2. `records`: the state that the host stores on disk for these checks, and its transitions.
//! 3. `evidence`: what counts and trials show about the data.
//! 4. `decision`: pure functions that choose between a start, a restore and a refusal, and that judge
//!    the result.
//! 5. `procedure`: the steps that gather the facts and carry out each decision. They do all I/O through
//!    the trait `host::DataHost`, so the daemon and the simulation run the same code.

mod decision;
mod evidence;
pub mod procedure;
pub mod records;

pub use self::decision::archive::filled_models;
pub use self::decision::{carry_step, fence, follow_up};
pub use self::evidence::{level_tables, missed_writes, outage, replication, row_gaps};
pub use self::procedure::host;
