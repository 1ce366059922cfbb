//! Obtains a release: from its origin, from another member or from an upload.

pub mod checksums;
pub mod download;
pub mod fetch_config;
pub mod fetch_error;
pub mod origin;
pub mod peer_fetch;
pub mod source;
pub mod upload;
