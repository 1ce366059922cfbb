//! Decides who can reach a database while a plan restarts it.
//!
//! A *fence* is an unbroken period in which the host's firewall rules shut every client out. No client
//! can then write between the counts before and after the restart, so a lower count is a real loss, and
//! a rollback can restore the old files without discarding a write.
//!
//! - `mode` chooses the firewall rules at each moment.
//! - `end` decides whether the fence stays up after the host has given up on the restart.

mod end;
mod mode;

pub use self::end::{Review, review};
pub use self::mode::{Facts, Mode, Order, Terms, next_mode};
