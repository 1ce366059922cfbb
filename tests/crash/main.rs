//! Crash tests that sweep over every point at which a crash could matter.
//!
//! After each crash, they check that the installed file is the complete old or new binary, that the
//! plan finishes, and that the members agree. A normal run covers a sample of each sweep.
//!
//! `LABELS=all` or `LABELS=swap.before,…` selects fail points, and `SYSCALLS=all` covers every
//! system call. The power-cut test is ignored by default, and `CUTS=n` sets its length.

mod helpers;
mod tally;

mod bit_flips;
mod cancellation;
mod full_disk;
mod host_files;

mod swap_order;
mod syscalls;

mod power_cuts;

#[cfg(feature = "testing")]
mod fail_points;

#[cfg(feature = "testing")]
mod corrupt_files;

#[cfg(feature = "testing")]
mod member_disk;
