//! The database's arguments and environment variables, and the decisions about an edit of them (R16).
//!
//! Values can be secrets. They stay on the host, so no type here prints one.

mod edit;
mod mask;
mod phase;

pub use self::edit::{Edit, FileEdit, Settings};
pub use self::mask::{describe_argument_change, mask_arguments, mask_values};
pub use self::phase::{Direction, EditPhase, Moment};
