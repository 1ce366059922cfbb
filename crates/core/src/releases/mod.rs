//! Releases that somebody signed: what is said of them, and the repository from which the cluster takes them. Whether
//! the signatures hold is found out on each host.

pub mod builders;
pub mod certificate;
pub mod demands;
pub mod enclave;
mod exact;
pub mod manifest;
pub mod provenance;
pub mod quarantine;
pub mod repository;

/// Of this host, as in `x86_64-linux`.
pub fn platform() -> String {
    format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS)
}
