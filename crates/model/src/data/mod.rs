//! The values that the data checks exchange and report. Nothing here performs I/O.
//!
//! The *data checks* keep a restart from losing the database's data. A host tries the new binary on a
//! scratch copy of the data, counts the records, saves the files for a rollback, and counts again after
//! the restart. The `node` crate makes the decisions, and the `host` crate carries them out.
//!
//! | Module | Contents |
//! |---|---|
//! | `task`, `start` | The request to check a restart, and the decision to start a binary, with any restores |
//! | `reading`, `fingerprint` | Record counts and hashes, by *model*: a kind of data such as `sql` |
//! | `layout`, `other_files` | How the models are stored, and the files that belong to none |
//! | `trial`, `timing` | Runs of binaries on a scratch copy, and the durations measured in them |
//! | `exit_files` | What the data files show about a database process that has exited |
//! | `copy` | The saved copies of the data directory |
//! | `carry` | The export and import of what a restart forgets, such as secrets |
//! | `fence`, `shut_out` | The period in which clients are kept out, and why it can outlast a failed restart |
//! | `table_gaps` | By how many rows a node's SQL tables differ from its peers' after an outage |
//! | `reasons`, `error`, `backup`, `status` | Refusals, findings, errors and losses, as an operator sees them |

pub mod backup;
pub mod carry;
pub mod copy;
pub mod error;
mod exit_files;
pub mod fence;
pub mod fingerprint;
pub mod layout;
pub mod other_files;
pub mod reading;
pub mod reasons;
pub mod shut_out;
mod start;
pub mod status;
pub mod table_gaps;
pub mod task;
pub mod timing;
pub mod trial;

pub use self::backup::BackupError;
pub use self::carry::{Carry, Export, ExportMode, Exported, Imported, MemoryState, SETTINGS};
pub use self::copy::{COPY_KEPT_MS, CopyId, CopyInfo, CopyKind, Retained, newest};
pub use self::error::{DataError, WrongState};
pub use self::exit_files::{ExitFiles, FileState, ModelFile};
pub use self::fence::{CLIENT_WAIT, Fence, is_same_hold, is_unbroken};
pub use self::layout::{Layout, Storage};
pub use self::other_files::listing::{
    emptied, family, filled, gained, has_wal_name, is_text_log, used_entries,
};
pub use self::other_files::{Baseline, History, OtherFiles, PATH_PREFIX, entry_of};
pub use self::reading::{Amount, Items, Loss, Reading, merge, models_of};
pub use self::reasons::{Action, Consent, Finding, Objection, does_not_start};
pub use self::start::{Restore, Start};
pub use self::status::{DataStatus, LossCause, LostData, UnreadableData};
pub use self::task::DataTask;
pub use self::trial::{Conversion, Converted, Files, Read, Trial, TrialOutcome};
pub use crate::plans::data_policy::OTHER_FILES;
