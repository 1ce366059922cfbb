//! The database as a host sees it: `adapter` uses its API and reads its files, and `copies` saves and
//! restores its data directory. `health` holds the health checks of the public library.

pub mod adapter;
pub mod copies;
pub mod health;
