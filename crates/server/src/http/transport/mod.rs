//! Listeners, TLS certificates and connection timeouts.

pub(crate) mod certificate;
pub(crate) mod listen;
pub(crate) mod write_timeout;
