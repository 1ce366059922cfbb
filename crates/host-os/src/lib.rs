//! The operating system, as the other host crates use it: durable files, clocks, users, processes and
//! sockets, and the paths of an installation.

pub mod daemons;
pub mod installation;
pub mod process;
pub mod storage;
pub mod system;
