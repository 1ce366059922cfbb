//! What operators are told: why a plan is waiting, what needs attention, and which commands help.
//!
//! Advice is computed from the replicated state and the leader's view, and is never stored. It may
//! call `decision`, but no decision imports it, so its wording cannot change what the leader does.
//!
//! Start reading at `attention::explain`.

pub mod attention;
pub mod automatic_rolls;
mod boot_warnings;
mod clock;
pub mod daemon_unit;
pub(crate) mod data_advice;
pub(crate) mod degraded;
pub mod delays;
mod disk_faults;
mod down_hosts;
mod failed_nodes;
mod group_problems;
pub mod handover;
pub(crate) mod hosts;
mod mixed_versions;
mod outage;
mod paused;
pub mod quorum;
pub(crate) mod remedy;
mod repeated_crashes;
mod replaced_binaries;
pub mod repository_expiry;
pub mod repository_polls;
pub mod restored_policy;
pub mod restores;
mod scopes;
mod unreadable_data;
pub mod upgrade;
pub mod wait;
pub mod wait_reasons;
