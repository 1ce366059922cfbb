//! Operating system facilities: addresses, thread priorities, clocks, mutexes, sessions and users.

pub mod address;
pub mod background;
pub mod blocking;
pub mod boot_clock;
pub mod mutex;
pub mod output;
pub mod parallel;
pub mod session;
pub mod shell;
pub mod spans;
pub mod tools;
pub mod users;
pub mod wall_clock;
