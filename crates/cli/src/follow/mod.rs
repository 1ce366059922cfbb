//! Follows a running plan: its progress, the findings of its rehearsal and its final report.

pub(crate) mod excerpts;
pub(crate) mod findings;
pub(crate) mod receipt;
pub(crate) mod review;
mod saved_lists;
mod totals;
pub(crate) mod watch;
