//! One host: its files, its database's process, how to talk to the database, the machine that says what
//! to do there, and the loop that does it.
//! What the cluster wants of this host is decided elsewhere; nothing here proposes or commits.

pub mod adapter;
pub mod binary;
pub mod checks;
pub mod data;
pub mod files;
pub mod health;
pub mod install;
pub mod inventory;
pub mod json_file;
pub mod lock;
pub mod marker;
mod mirrored;
pub mod process;
pub mod program;
pub mod protection;
pub mod readiness;
pub mod session;
pub mod supervisor;
pub mod trust;

pub mod boot;
pub mod driver;
pub mod effects;
pub mod executor;
pub mod ledger_file;
pub mod link;
