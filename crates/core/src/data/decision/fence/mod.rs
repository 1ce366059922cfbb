//! Decides who reaches a database while a plan restarts it, and when the fence ends (R17, R18).

mod end;
mod mode;

pub use self::end::{Cause, Review, review};
pub use self::mode::{Facts, Mode, Order, Terms, next_mode};
pub use crate::data::values::fence::{CLIENT_WAIT, Fence, SHORT_WAIT, is_unbroken};
