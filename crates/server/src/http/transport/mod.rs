//! Listeners, TLS certificates and connection timeouts.

pub mod certificate;
pub mod listen;
pub mod write_timeout;
