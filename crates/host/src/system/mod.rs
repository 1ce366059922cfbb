//! Operating system facilities: thread priorities, clocks, mutexes, sessions and users.

pub mod background;
pub mod boot_clock;
pub mod mutex;
pub(crate) mod output;
pub mod session;
pub mod users;
pub(crate) mod wall_clock;
