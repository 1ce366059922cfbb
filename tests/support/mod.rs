//! Helpers that the integration tests share: polling, ports, HTTP requests, reference nodes (the
//! stand-in database) and their releases, a faulty download server, a browser and `strace`.
//!
//! Nothing here depends on the product's code. Helpers for a particular component belong with its
//! tests.

// Each test binary compiles its own copy of this module and uses only part of it.
#![allow(dead_code)]

pub mod browser;
pub mod http;
pub mod node;
pub mod origin;
pub mod ports;
pub mod release;
pub mod strace;
pub mod wait;
