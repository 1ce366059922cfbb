//! Operating system facilities: thread priorities, clocks, mutexes, sessions and users.

pub mod background;
pub mod blocking;
pub mod boot_clock;
pub mod mutex;
pub(crate) mod output;
pub(crate) mod parallel;
pub mod session;
pub mod shell;
pub(crate) mod spans;
pub mod tools;
pub mod users;
pub(crate) mod wall_clock;
