//! Crash tests. Each is a sweep: it injects a fault at every point where one could matter, in turn.
//!
//! After each crash, they check that the installed file is the complete old or new binary, that the
//! plan finishes, and that the Raft members agree. A normal run covers a sample of each sweep.
//!
//! `LABELS=all` or `LABELS=swap.before,…` selects fail points, and `SYSCALLS=all` covers every
//! system call. Otherwise, `SYSCALL_SEED=n` chooses the sample of calls. The power-cut test is
//! ignored by default, and `CUTS=n` sets its number of power cuts.

mod helpers;

mod bit_flips;
mod cancellation;
mod full_disk;
mod host_files;

mod swap_order;
mod syscalls;

mod power_cuts;

mod fail_points;

mod corrupt_files;

mod member_disk;
