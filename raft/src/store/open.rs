//! Opens or creates a member's Raft store: checks its format and owner, and finishes any work that
//! a crash interrupted.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use aegis_updates_fail_point::fail_point;

use super::clock::{HostClock, SystemClock};
use super::columns::{self, key};
use super::database::Database;
use super::disk::Disk;
use super::identity::{Identity, OpenError, Presence};
use super::log::LogStore;
use super::snapshot;
use super::snapshot::SnapshotReceiver;
use super::state::StateMachine;
use crate::CLUSTER_VERSION;
use crate::application::Application;
use crate::durable::{sync_directory, sync_file};
use crate::fatal::Fatal;
use crate::platform::rocks::WriteBatch;
use crate::types::LogIdRecord;

/// A store's format number is the cluster version that it was created with or migrated to. It is
/// also kept in a plain file, because a build may be unable to open a newer database at all.
const FORMAT_FILE: &str = "format";
pub(super) const DATABASE: &str = "db";
/// The directory of the Raft snapshots, which stored names call "images".
pub(super) const SNAPSHOT_DIR: &str = "images";

/// An open store that has not been passed to `Member::start` yet.
pub struct Store {
    pub(crate) disk: Arc<Disk>,
}

impl Store {
    /// Opens the store in `dir`, checks its format and that it belongs to `identity`, and resumes
    /// an interrupted snapshot installation. With `Presence::MayBeNew`, creates the store if it is
    /// missing.
    pub fn open(
        dir: &Path,
        identity: Identity,
        presence: Presence,
        fatal: Fatal,
    ) -> Result<Self, OpenError> {
        let clock = SystemClock::new().map_err(|error| unreadable(dir, error))?;
        Self::open_with_clock(dir, identity, presence, fatal, clock)
    }

    /// Like `open`, but with a custom clock.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn open_with_clock(
        dir: &Path,
        identity: Identity,
        presence: Presence,
        fatal: Fatal,
        clock: impl HostClock,
    ) -> Result<Self, OpenError> {
        let exists = read_format_file(dir)?.is_some();
        if presence == Presence::MustExist && !exists {
            return Err(OpenError::Empty {
                dir: dir.to_owned(),
                expected: identity,
            });
        }
        prepare_directories(dir).map_err(|error| unreadable(dir, error))?;
        let create = presence == Presence::MayBeNew;
        let db =
            columns::open(&dir.join(DATABASE), create).map_err(|error| unreadable(dir, error))?;
        let database = Database::new(db, fatal);
        check_owner(dir, &database, &identity, presence)?;
        if !exists {
            write_format_file(dir).map_err(|error| unreadable(dir, error))?;
        }
        let snapshot_dir = dir.join(SNAPSHOT_DIR);
        let disk = Disk::load(database, Arc::new(clock), identity, &snapshot_dir)
            .map_err(|error| unreadable(dir, error))?;
        snapshot::resume(&disk)
            .and_then(|()| snapshot::clean_up(&disk))
            .map_err(|error| unreadable(dir, error))?;
        Ok(Self {
            disk: Arc::new(disk),
        })
    }

    /// Returns the term and index of the last log entry.
    pub fn last_term_and_index(&self) -> Option<(u64, u64)> {
        let last = self.disk.last_log_id().map(LogIdRecord::from)?;
        Some((last.term, last.index))
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.disk.identity
    }

    pub(crate) fn log(&self) -> LogStore {
        LogStore(self.disk.clone())
    }

    pub(crate) fn snapshot_receiver(&self) -> SnapshotReceiver {
        SnapshotReceiver::new(self.disk.clone())
    }

    /// Restores `application` from what is on disk.
    pub(crate) fn state_machine(&self, application: impl Application) -> io::Result<StateMachine> {
        StateMachine::open(self.disk.clone(), application)
    }
}

/// Returns the store's format, or `None` if the directory holds no store. Rejects a newer format.
pub(super) fn read_format_file(dir: &Path) -> Result<Option<u32>, OpenError> {
    let text = match fs::read_to_string(dir.join(FORMAT_FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(dir, error)),
    };
    let format = text
        .trim()
        .parse()
        .map_err(|_| unreadable(dir, format!("invalid content in the format file: {text:?}")))?;
    check_format(dir, format)?;
    Ok(Some(format))
}

fn check_format(dir: &Path, found: u32) -> Result<(), OpenError> {
    if found > CLUSTER_VERSION {
        return Err(OpenError::NewerFormat {
            dir: dir.to_owned(),
            found,
            supported: CLUSTER_VERSION,
        });
    }
    Ok(())
}

/// Checks the stored format and identity. In a new store, writes them instead.
fn check_owner(
    dir: &Path,
    database: &Database,
    expected: &Identity,
    presence: Presence,
) -> Result<(), OpenError> {
    let stored_format = database
        .meta::<u32>(key::FORMAT)
        .map_err(|error| unreadable(dir, error))?;
    let found = database
        .meta::<Identity>(key::IDENTITY)
        .map_err(|error| unreadable(dir, error))?;
    match (stored_format, found) {
        (Some(stored_format), Some(found)) => {
            check_format(dir, stored_format)?;
            if found != *expected {
                return Err(OpenError::Foreign {
                    dir: dir.to_owned(),
                    expected: expected.clone(),
                    found,
                });
            }
            Ok(())
        }
        _ if presence == Presence::MustExist => Err(OpenError::Empty {
            dir: dir.to_owned(),
            expected: expected.clone(),
        }),
        _ => write_owner(database, expected).map_err(|error| unreadable(dir, error)),
    }
}

fn write_owner(database: &Database, identity: &Identity) -> io::Result<()> {
    let mut batch = WriteBatch::default();
    database.put_meta(&mut batch, key::FORMAT, &CLUSTER_VERSION)?;
    database.put_meta(&mut batch, key::IDENTITY, identity)?;
    fail_point("store.owner.before");
    database.write(batch)?;
    database.sync()?;
    fail_point("store.owner.synced");
    Ok(())
}

fn prepare_directories(dir: &Path) -> io::Result<()> {
    for path in [dir.to_owned(), dir.join(DATABASE), dir.join(SNAPSHOT_DIR)] {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }
    Ok(())
}

/// Writes the format file atomically. A new store writes it last, so its presence means that the
/// store is complete.
pub(super) fn write_format_file(dir: &Path) -> io::Result<()> {
    let temp_path = dir.join("format.new");
    let mut file = File::create(&temp_path)?;
    writeln!(file, "{CLUSTER_VERSION}")?;
    sync_file(&file)?;
    fail_point("store.format.before");
    fs::rename(&temp_path, dir.join(FORMAT_FILE))?;
    fail_point("store.format.renamed");
    sync_directory(dir)?;
    sync_directory(dir.parent().unwrap_or(Path::new(".")))
}

pub(super) fn unreadable(dir: &Path, reason: impl ToString) -> OpenError {
    OpenError::Unreadable {
        dir: dir.to_owned(),
        reason: reason.to_string(),
    }
}
