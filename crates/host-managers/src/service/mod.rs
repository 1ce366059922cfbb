//! A database that systemd, PM2 or configured commands run: how to detect, query and change it.
//!
//! Each of the three implements `backend::ServiceBackend`. What differs between the managers in
//! `adopt` and `doctor` is in `adoption`, `manual_move`, `diagnosis` and `configured`.

pub mod adoption;
pub(crate) mod backend;
pub(crate) mod change;
pub(crate) mod command;
pub mod configured;
pub(crate) mod declared;
pub mod detect;
pub mod diagnosis;
pub mod manual_move;
pub mod owning_units;
pub mod pm2;
pub mod relocation;
pub mod systemd;
