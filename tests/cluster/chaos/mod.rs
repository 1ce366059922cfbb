//! Chaos in one process: real members with RocksDB, their reconcilers and their hosts' drivers, on model
//! databases and a network that misbehaves. Rounds come from seeds; a seed's chances are the same each time,
//! its timing is not. `ROUNDS` and `FROM` choose them.

pub mod acts;
pub mod backup;
pub mod checks;
pub mod clients;
pub mod daemon;
pub mod fleet;
pub mod forming;
pub mod history;
#[cfg(not(feature = "replay"))]
mod member;
pub mod met;
pub mod moves;
#[cfg(not(feature = "replay"))]
mod platform;
#[cfg(not(feature = "replay"))]
mod real_time;
pub mod round;
pub mod setting;
pub mod traces;
pub mod trouble;
pub mod watched;
pub mod weather;
pub mod world;

#[cfg(feature = "replay")]
use crate::replay::{member, platform};
