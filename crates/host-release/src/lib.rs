//! Releases on one host: `binary` fetches, unpacks, backs up and installs them, and `trust` signs and
//! verifies their repositories.

pub mod binary;
pub mod trust;
