//! The database's arguments and environment variables, and edits of them (R16).
//!
//! Values can be secrets. They stay on the host, so no type here prints one.

mod edit;
mod mask;

pub use self::edit::{Edit, FileEdit, LaunchSettings};
pub use self::mask::{describe_argument_change, mask_arguments, mask_values};
