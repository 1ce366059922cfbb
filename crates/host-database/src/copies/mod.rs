//! Copies of the database's data directory: for rehearsals, for rollbacks and for `--back-up-data`.
//!
//! `data_dir` reads the live data and `restore` writes it, both with the rights of the database's
//! user. `store` keeps the copies out of that user's reach, in a directory that `placement` chooses.
//! The `node` crate's `data` module decides which copies are made, restored and deleted.

mod archives;
mod data_dir;
mod migration;
mod own_files;
mod placement;
mod restore;
pub(crate) mod room;
pub(crate) mod store;

pub use self::data_dir::DataDir;
pub use self::data_dir::{check_access, check_depth, data_entries, is_missing, open_nonblocking};
pub use self::own_files::OwnFiles;
pub use self::placement::store_paths;
pub use self::restore::Change;
#[cfg(feature = "testing")]
pub use self::restore::SavedFiles;
pub use self::store::{EXPORT, SCRATCH, Store, StoreNote};
