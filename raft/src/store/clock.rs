//! The host's clocks, which timestamp log appends and replication requests.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// A source of the current time. Tests inject their own to simulate clock jumps.
pub trait HostClock: Send + Sync + 'static {
    fn now(&self) -> ClockReading;
}

/// A reading of the boot clock and the wall clock. Values of `boottime_ms` are comparable only if
/// `boot_id` is equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClockReading {
    /// The kernel's boot ID, which changes at every reboot.
    pub boot_id: String,
    /// The time since boot (`CLOCK_BOOTTIME`), which is monotonic.
    pub boottime_ms: u64,
    /// The time since the Unix epoch, which can jump.
    pub wall_ms: i64,
}

impl ClockReading {
    /// Returns the time `ms` milliseconds earlier in the same boot.
    pub(super) fn earlier_by(self, ms: u64) -> Self {
        Self {
            boottime_ms: self.boottime_ms.saturating_sub(ms),
            wall_ms: self.wall_ms.saturating_sub_unsigned(ms),
            ..self
        }
    }
}

/// The real clocks.
pub struct SystemClock {
    boot_id: String,
}

impl SystemClock {
    pub fn new() -> io::Result<Self> {
        let boot_id = procfs::sys::kernel::random::boot_id().map_err(io::Error::other)?;
        Ok(Self { boot_id })
    }
}

impl HostClock for SystemClock {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the injected clock's production half"
    )]
    fn now(&self) -> ClockReading {
        let boottime = clock_gettime(ClockId::Boottime);
        let since_boot_ms =
            boottime.tv_sec.unsigned_abs() * 1_000 + boottime.tv_nsec.unsigned_abs() / 1_000_000;
        let wall = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        ClockReading {
            boot_id: self.boot_id.clone(),
            boottime_ms: since_boot_ms,
            wall_ms: i64::try_from(wall.as_millis()).unwrap_or(i64::MAX),
        }
    }
}
