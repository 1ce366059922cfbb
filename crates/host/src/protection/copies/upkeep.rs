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
//! Once per daemon start, this module also has the store moved out of the data directory.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aegis_updates_host_database::CopyStore;
use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::procedure;
use tokio::time::Instant;

use crate::protection::session::Session;
use crate::protection::{Protector, statement_expiry};

/// The least time between two sweeps. Each sweep ages the files by exactly this much.
const SWEEP_INTERVAL_MS: u64 = 600_000;

/// What the daemon keeps in memory between two calls of `run_pass`.
#[derive(Default)]
pub(in crate::protection) struct CopyUpkeep {
    /// `move_store` has run since the daemon started.
    is_store_checked: AtomicBool,
    /// When the last sweep ended. Before the first sweep, it is the time of the first call of `run_pass`.
    swept_at: Mutex<Option<Instant>>,
}

impl CopyUpkeep {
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
        let swept_at = *self.swept_at.locked().get_or_insert_with(Instant::now);
        if swept_at.elapsed() < Duration::from_millis(SWEEP_INTERVAL_MS) {
            return;
        }
        let expired = match Session::try_begin(protector).await {
            Ok(Some(session)) => sweep(session).await,
            Ok(None) => return,
            Err(why) => Err(why),
        };
        if let Err(why) = expired {
            tracing::warn!(%why, "cannot delete the expired copies of the data");
        }
        *self.swept_at.locked() = Some(Instant::now());
    }
}

/// Ages the statements and the copies by one interval, and deletes the expired ones.
///
/// A rollback or a repair may still need the files, so nothing is deleted if a plan is active, if the
/// cluster state is unknown, or if the node is failing (it is unhealthy or awaits its rollback).
async fn sweep(mut session: Session<'_>) -> Result<(), DataError> {
    let cluster_state = session.site.link.applied();
    let may_have_plan = cluster_state.is_none_or(|it| it.is_plan_active);
    let are_needed = may_have_plan || session.protector.is_failing();
    if let Err(why) = statement_expiry::sweep(&mut session, SWEEP_INTERVAL_MS, are_needed).await {
        tracing::warn!(%why, "cannot delete the expired undelivered statements");
    }
    procedure::expire_copies(&mut session, SWEEP_INTERVAL_MS, are_needed).await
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
