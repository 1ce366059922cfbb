//! A host's own time, which is an input of its decisions.

use crate::base::digest::Digest;

/// A reading of the boot-time clock, which keeps counting while the host is suspended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// SHA-256 of the kernel's boot ID. Times from different boots are not comparable.
    pub boot: Digest,
    /// Milliseconds since that boot.
    pub ms: u64,
}
