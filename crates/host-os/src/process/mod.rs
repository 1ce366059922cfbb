//! Inspects processes and their sockets, and runs commands.

pub mod identity;
pub mod idle;
pub mod launch;
pub mod lock;
#[cfg(any(test, feature = "testing"))]
pub mod own_process;
pub mod proc;
mod socket_table;
pub mod subprocess;
pub mod tcp;
