//! Deletes the files that the host has kept for a rollback or a repair, once they are seven days old.
//!
//! | Files | What they are |
//! |---|---|
//! | Copies | The data directory as it was at a restart. The directory that holds them is the *store* |
//! | Undelivered statements | Writes from peers that were stored during an outage, and could not be replayed |
//!
//! A *sweep* runs every ten minutes. It adds that interval to the age of the files, and deletes those that
//! have expired. An age is never computed from dates, so a jump of the clock cannot expire a file.
//!
//! The module has two smaller jobs. Once per daemon start, it has the store moved out of the data
//! directory. It also remembers whether the store is empty, for the code that lists the copies.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aegis_updates_host_database::CopyStore;
use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::procedure;
use tokio::time::Instant;

use super::Protector;
use super::session::Session;
use super::statement_expiry::{self, StatementAge};

/// The least time between two sweeps. Each sweep ages the files by exactly this much.
const EXPIRY_INTERVAL_MS: u64 = 600_000;

/// What the daemon keeps in memory between two calls of `run_pass`.
#[derive(Default)]
pub(super) struct CopyUpkeep {
    /// `move_store` has run since the daemon started.
    is_store_checked: AtomicBool,
    /// When the last sweep ended. Before the first sweep, it is the time of the first call of `run_pass`.
    aged_at: Mutex<Option<Instant>>,
    /// The path of the data directory, if the last listing of its store found no copies. The daemon's
    /// sandbox can hide the store, which then looks empty, so the daemon starts the root helper to confirm
    /// an empty listing. This field saves it from repeating that for every listing.
    without_copies: Mutex<Option<PathBuf>>,
}

impl CopyUpkeep {
    pub(crate) fn is_known_empty(&self, data_dir: &Path) -> bool {
        self.without_copies.locked().as_deref() == Some(data_dir)
    }

    /// Records that `data_dir` has no copies. `None` means that there may be some.
    pub(crate) fn record_empty(&self, data_dir: Option<PathBuf>) {
        *self.without_copies.locked() = data_dir;
    }

    /// Calls `move_store` if it has not run yet, and sweeps if a sweep is due. Called every second.
    ///
    /// Both need a `Session`, which locks the stored state of the data checks. If another task has that
    /// lock, for example to verify a restart, the work is left to a later call.
    pub(crate) async fn run_pass(&self, protector: &Protector) {
        if !self.is_store_checked.load(Ordering::Relaxed)
            && let Ok(Some(session)) = Session::try_begin(protector).await
        {
            self.is_store_checked.store(true, Ordering::Relaxed);
            move_store(&session).await;
        }
        let aged_at = *self.aged_at.locked().get_or_insert_with(Instant::now);
        if aged_at.elapsed() < Duration::from_millis(EXPIRY_INTERVAL_MS) {
            return;
        }
        let expired = match Session::try_begin(protector).await {
            Ok(Some(session)) => expire_all(session).await,
            Ok(None) => return,
            Err(why) => Err(why),
        };
        if let Err(why) = expired {
            tracing::warn!(%why, "cannot delete the expired copies of the data");
        }
        *self.aged_at.locked() = Some(Instant::now());
    }
}

/// Performs a sweep: ages the statements and the copies by one interval, and deletes the expired ones.
///
/// A rollback or a repair may still need the files, so nothing is deleted if a plan is active, if the
/// cluster state is unknown, or if the node is failing (it is unhealthy or awaits its rollback).
async fn expire_all(mut session: Session<'_>) -> Result<(), DataError> {
    let cluster_state = session.site.link.applied();
    let may_have_plan = cluster_state.is_none_or(|it| it.is_plan_active);
    let are_needed = may_have_plan || session.protector.is_failing();
    if let Err(why) = expire_statements(&mut session, are_needed).await {
        tracing::warn!(%why, "cannot delete the expired undelivered statements");
    }
    procedure::expire_copies(&mut session, EXPIRY_INTERVAL_MS, are_needed).await
}

/// Ages the undelivered statements, and deletes them if they have expired, unless they `are_needed`.
async fn expire_statements(session: &mut Session<'_>, are_needed: bool) -> Result<(), DataError> {
    let control = session.site.control();
    let paths = run_blocking(move || control.undelivered()).await?;
    // If the node has lost writes and no operator has acknowledged that yet, the statements are the only
    // record of those writes. Their age is reset until the acknowledgement, so that they cannot expire.
    let age = match session.protector.has_lost_writes() {
        true => None,
        false => StatementAge::next(session.state.statement_age, &paths, EXPIRY_INTERVAL_MS),
    };
    if !are_needed && age.is_some_and(StatementAge::has_expired) {
        run_blocking(move || statement_expiry::delete(&paths)).await?;
    }
    session.state.statement_age = age;
    session.state.persist().await
}

/// If the store is inside the data directory, has the root helper move it out, provided that another
/// place can hold it. Otherwise the operator's backups and `chown -R` of the data directory would
/// include the copies.
async fn move_store(session: &Session<'_>) {
    let Some(location) = session.state.location() else {
        return;
    };
    let path = location.path.clone();
    let is_inside = run_blocking(move || CopyStore::open(&path).map(|it| it.is_in_data_dir()));
    // If the daemon's sandbox hides the data directory, `is_inside` fails, and the helper is started to
    // find out. That is needless if the database has never run, because there are no copies then.
    let has_run = session.state.last_launch().is_some();
    if is_inside.await.unwrap_or(has_run) {
        session.site.helper.tidy_store(location);
    }
}
