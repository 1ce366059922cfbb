//! Decides who reaches a database while a plan restarts it, and when the fence ends (R17, R18).

mod end;
mod mode;

pub use self::end::{Review, review};
pub use self::mode::{Facts, Mode, Order, Terms, next_mode};
