//! Operating system facilities: thread priorities, the boot clock, sessions and users.

pub mod background;
pub mod boot_clock;
pub mod session;
