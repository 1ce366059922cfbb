//! Decides who reaches a database while a plan restarts it.

mod mode;

pub use self::mode::{Facts, Mode, Order, next_mode};
