//! Harnesses that serve the HTTP API inside the test process, from a real member or from state held in memory.

pub mod fixtures;
pub mod rig;
pub mod service;
