//! Operating system facilities: addresses, thread priorities, clocks, mutexes, sessions and users.

pub(crate) mod address;
pub(crate) mod background;
pub(crate) mod blocking;
pub(crate) mod boot_clock;
pub(crate) mod mutex;
pub(crate) mod output;
pub(crate) mod parallel;
pub(crate) mod session;
pub(crate) mod spans;
pub(crate) mod tools;
pub(crate) mod users;
pub(crate) mod wall_clock;
