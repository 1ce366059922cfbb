//! Copies of the database's data directory.

mod data_dir;
mod restore;
#[cfg(test)]
mod tests;

pub use self::data_dir::DataDir;
pub use self::restore::SavedFiles;
