//! The operating system services that the crate depends on: sockets, threads for blocking work, and
//! the storage engine.
//!
//! By default they are the real ones (`host`). With the `replay` feature, sockets come from the
//! turmoil simulator, all work runs on one thread and the storage is in memory, so that a test run
//! can be reproduced exactly from its seed.

#[cfg(not(feature = "replay"))]
mod host;
#[cfg(feature = "replay")]
pub mod memory;
#[cfg(feature = "replay")]
pub mod replayed;

#[cfg(not(feature = "replay"))]
pub(crate) use self::host::{
    Runtime, Sender, Worker, rocks, run_blocking, spawn_background, worker,
};
#[cfg(not(feature = "replay"))]
pub use self::host::{TcpListener, TcpStream};
#[cfg(feature = "replay")]
pub(crate) use self::memory as rocks;
#[cfg(feature = "replay")]
pub(crate) use self::replayed::{Runtime, Sender, Worker, run_blocking, spawn_background, worker};
#[cfg(feature = "replay")]
pub use self::replayed::{TcpListener, TcpStream};
