//! The data types of signed releases.
//!
//! A release is published in a `repository` that uses The Update Framework (TUF), with a `manifest`
//! that describes it. A host can also require attestations of how it was built: certificates from
//! independent `builders`, or proof of a trusted execution environment (`enclave`). Releases that
//! failed or were revoked go into `quarantine`.
//!
//! Each host verifies the repository's signatures itself, in the `host-release` crate's `trust` module.

pub mod attestation_policy;
pub mod breaking_changes;
pub mod builders;
pub mod certificate;
pub mod distribution;
pub mod enclave;
pub mod expiry;
pub mod manifest;
pub mod provenance;
pub mod quarantine;
pub mod repository;
mod strict_json;

/// Returns this host's platform, such as `x86_64-linux`.
pub fn platform() -> String {
    format!("{}-{}", std::env::consts::ARCH, std::env::consts::OS)
}
