//! Inspects processes and their sockets, and runs commands.

pub(crate) mod excerpts;
mod exit_watch;
pub(crate) mod identity;
pub(crate) mod idle;
pub(crate) mod launch;
pub(crate) mod lock;
#[cfg(any(test, feature = "testing"))]
pub(crate) mod own_process;
pub(crate) mod proc;
mod socket_table;
pub(crate) mod subprocess;
pub(crate) mod tcp;
