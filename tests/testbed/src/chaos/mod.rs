//! Chaos tests on a cluster inside the test's process: real members with model databases.
//!
//! Start with `Cluster`. `examples/chaos.rs` is a complete program, and
//! `docs/reference/chaos-tests.md` shows how to depend on this crate. Any release can change this
//! module.

#[cfg(not(feature = "replay"))]
mod cluster;
mod error;
#[doc(hidden)]
pub mod harness;

pub use aegis_updates_cluster::journal::fact::Fact;
pub use aegis_updates_cluster::journal::record::Record;
pub use aegis_updates_cluster::state_machine::refusal::Refusal;
pub use aegis_updates_model::base::ids::{NodeName, PlanId};
pub use aegis_updates_model::plans::plan::{Direction, Status};
pub use aegis_updates_model::plans::spec::Release;
pub use aegis_updates_model::plans::strategy::Strategy;

#[cfg(not(feature = "replay"))]
pub use self::cluster::Cluster;
pub use self::error::Error;
pub use crate::simulation::world::host::Behaviour;
