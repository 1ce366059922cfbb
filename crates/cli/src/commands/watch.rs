//! The items that the library exposes as `aegis_updates::cli::watch`. The `watch` command is in
//! `overview`.

pub use crate::follow::receipt::receipt;
pub use crate::follow::watch::Teller;
