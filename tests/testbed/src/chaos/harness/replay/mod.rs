//! Runs the chaos harness deterministically, on the `turmoil` network simulator.

pub mod member;
pub mod platform;
pub mod simulation;
