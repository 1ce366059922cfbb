//! Binaries on this host: fetched, verified, judged, kept, and put in place. Every file is known by its
//! SHA-256, and every act first looks whether it is done already.
//! Starting and stopping processes is `process`'s work, except for the short probe of a new binary.

pub mod apply;
pub mod archive;
pub mod attributes;
pub mod backup;
pub mod copy;
pub mod download;
pub mod elf;
mod error;
pub mod extract;
pub mod origin;
mod plain;
pub mod probe;
pub mod prune;
pub mod reach;
pub mod room;
pub mod shared;
pub mod source;
pub mod stage;
pub mod start_lock;
pub mod sums;
pub mod trouble;
pub mod unpacked;
pub mod upload;
pub mod verify;

pub use apply::{
    Applied, Prepared, apply_before, apply_binary, discard, installed_durably, lying, prepare,
    prepared,
};
pub use backup::{Running, backup_current_binary, kept_durably};
pub use download::download_binary;
pub use error::{Error, Fault};
pub use origin::Client;
pub use reach::Reach;
pub use room::{require_room, require_writable, room};
pub use source::Limits;
pub use stage::stage_binary;
pub use sums::published_digest;
pub use verify::{Digests, Known, verify_sha256};
