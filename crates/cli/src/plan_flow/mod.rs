//! Takes a new plan from its preview, through confirmation and approval, to its start.

pub(crate) mod approval;
pub(crate) mod forecast;
pub(crate) mod obstacles;
pub(crate) mod prompt;
pub(crate) mod run;
