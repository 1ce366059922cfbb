//! Decides whether a node may have missed writes that its peers replicated, and when to report it.
//!
//! An Aegis peer tries three times to deliver a write, and then gives up for good. While the database is
//! down, the listener on its host stores the writes, and replays them later.
//!
//! - `active_plan` describes how the current plan protects those writes.
//! - `watch` finds the periods in which neither the database nor a listener received them.
//! - `note` holds the findings for the operator, and decides which count as a loss.

mod active_plan;
mod note;
mod watch;

pub use self::active_plan::ActivePlan;
pub use self::note::{Note, Report, pauses_plan, possible_loss};
pub use self::watch::{Receivers, Sample, Watch};

/// How long a peer waits for a response. If the listener or the daemon is suspended for longer than this,
/// a write may be missing or repeated.
pub const PAUSE_MAX_MS: u64 = 5_000;
