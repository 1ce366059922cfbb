//! A database that systemd, PM2 or configured commands run: how to detect, query and change it.
//!
//! Each of the three implements `backend::ServiceBackend`.

pub(crate) mod backend;
pub(crate) mod change;
pub(crate) mod command;
pub(crate) mod declared;
pub mod detect;
pub mod pm2;
pub mod relocation;
pub mod systemd;
