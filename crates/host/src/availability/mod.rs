//! Checks whether the database is fit to serve clients, and reports that to load balancers.

pub(crate) mod balancers;
pub mod checks;
pub mod moved_clients;
pub mod readiness;
