//! Binaries on this host: fetched, verified, judged, kept, and put in place. Every file is known by its
//! SHA-256, and every act first looks whether it is done already.
//! Starting and stopping processes is `process`'s work, except for the short probe of a new binary.

pub mod archive;
pub mod elf;
mod error;
pub mod fetch;
pub mod install;
mod plain;
pub mod probe;
pub mod prune;
pub mod room;
pub mod stage;
pub mod verify;

pub use error::{Error, Fault};
pub use room::{require_room, require_writable, room};
pub use stage::stage_binary;
pub use verify::{Digests, Known, verify_sha256};

pub use self::fetch::download::download_binary;
pub use self::fetch::origin::Client;
pub use self::fetch::reach::Reach;
pub use self::fetch::source::Limits;
pub use self::fetch::sums::published_digest;
pub use self::install::apply::{
    Applied, Prepared, apply_before, apply_binary, discard, installed_durably, lying, prepare,
    prepared,
};
pub use self::install::backup::{Running, backup_current_binary, kept_durably};
