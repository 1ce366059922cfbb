//! Decides who reaches a database while a plan restarts it, and when the fence ends (R17, R18).

mod end;
mod mode;

pub use self::end::{Cause, Review, review};
pub use self::mode::{CLIENT_WAIT, Facts, Mode, Order, SHORT_WAIT, Terms, next_mode};
