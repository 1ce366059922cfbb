//! A database that systemd, PM2 or configured commands run: how to detect, query and change it.
//!
//! Each of the three implements `backend::ServiceBackend`. What differs between the managers in
//! `adopt` and `doctor` is in `adoption`, `manual_move`, `diagnosis` and `configured`.

pub(crate) mod adoption;
pub(crate) mod backend;
pub(crate) mod change;
pub(crate) mod command;
pub(crate) mod configured;
pub(crate) mod declared;
pub(crate) mod detect;
pub(crate) mod diagnosis;
pub(crate) mod manual_move;
pub(crate) mod obstacle;
pub(crate) mod owning_units;
pub(crate) mod pm2;
pub(crate) mod relocation;
pub(crate) mod systemd;
