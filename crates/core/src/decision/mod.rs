//! What the leader decides from state and view, and what it waits for. Pure: same input, same answer.

pub mod attention;
pub mod authority;
pub mod decide;
pub mod gates;
pub mod handoff;
pub mod housekeeping;
pub mod one_version;
pub mod order;
pub mod paused;
pub mod permit;
pub mod quorum;
pub mod rollback;
pub mod rollout;
pub mod unattended;
pub mod wait;
pub mod waiting;

#[cfg(test)]
mod tests;
