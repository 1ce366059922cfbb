//! The clock for the timeouts of the host state machine, which decides each step of this host's
//! update.
//!
//! It reads `CLOCK_BOOTTIME`, which never jumps and keeps counting while the host is suspended.
//! With the `replay` feature, which makes test runs deterministic, it reads a simulated clock
//! instead.

use std::io;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::now::Now;
#[cfg(not(feature = "replay"))]
use rustix::time::{ClockId, clock_gettime};

/// The clock of the current boot. It holds a digest of the boot ID, because times from different
/// boots cannot be compared.
#[derive(Debug, Clone, Copy)]
pub struct BootClock(Digest);

impl BootClock {
    #[cfg(not(feature = "replay"))]
    pub fn read() -> io::Result<Self> {
        let id = procfs::sys::kernel::random::boot_id().map_err(io::Error::other)?;
        Ok(Self(Digest::of(id.as_bytes())))
    }

    /// Uses a fixed boot ID, so that a replayed run is the same on every host.
    #[cfg(feature = "replay")]
    pub fn read() -> io::Result<Self> {
        Ok(Self(Digest::of(b"replayed")))
    }

    pub fn now(&self) -> Now {
        Now {
            boot: self.0,
            ms: now_ms(),
        }
    }
}

#[cfg(feature = "replay")]
pub use aegis_updates_raft::platform::replayed::now_ms;

/// Milliseconds since boot.
#[cfg(not(feature = "replay"))]
pub fn now_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    now.tv_sec.unsigned_abs() * 1_000 + now.tv_nsec.unsigned_abs() / 1_000_000
}
