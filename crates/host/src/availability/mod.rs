//! Checks whether the database is fit to serve clients, and reports that to load balancers.

pub(crate) mod balancers;
pub(crate) mod checks;
pub(crate) mod moved_clients;
mod prometheus;
pub(crate) mod readiness;
