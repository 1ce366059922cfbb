//! Listeners, TLS certificates and connection timeouts.

pub mod certificate;
pub mod listen;
pub(crate) mod write_timeout;
