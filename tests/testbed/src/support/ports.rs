//! Leases ports for processes that need to know their port before they start. Wraps the testbed's
//! `Port::lease` and panics on failure.

pub use crate::ports::Port;

pub fn lease() -> Port {
    Port::lease().expect("a port is free")
}
