//! Obtains a release from its origin, from another member or from an upload.
//!
//! `origin`, `upload` and the agent's `peer_fetch` implement the trait in `source`. `download` reads from
//! any of them, verifies the digest and stores the file.

pub(crate) mod checksums;
pub(crate) mod download;
pub(crate) mod fetch_config;
pub(crate) mod fetch_error;
pub(crate) mod origin;
pub(crate) mod source;
pub(crate) mod upload;
