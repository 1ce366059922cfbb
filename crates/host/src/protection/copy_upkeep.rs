//! Moves and expires the copies of the data directory, and remembers that there are none. It also
//! expires the undelivered statements.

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

/// The least time between two checks for expired copies. Each ages the copies by exactly this much.
const EXPIRY_INTERVAL_MS: u64 = 600_000;

#[derive(Default)]
pub(super) struct CopyUpkeep {
    is_store_checked: AtomicBool,
    /// When the current interval began.
    aged_at: Mutex<Option<Instant>>,
    /// The data directory, from the time that the helper finds no copies of it until one is made.
    without_copies: Mutex<Option<PathBuf>>,
}

impl CopyUpkeep {
    pub(crate) fn is_known_empty(&self, data_dir: &Path) -> bool {
        self.without_copies.locked().as_deref() == Some(data_dir)
    }

    pub(crate) fn record_empty(&self, data_dir: Option<PathBuf>) {
        *self.without_copies.locked() = data_dir;
    }

    /// Checks the store's place once, and deletes the copies that have expired.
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
        let Some(session) = Session::try_begin(protector).await.transpose() else {
            return;
        };
        let expire = async {
            let mut session = session?;
            let applied = protector.site.link.applied();
            let are_needed = applied.is_none_or(|it| it.is_plan_active) || protector.is_failing();
            if let Err(why) = expire_statements(&mut session, are_needed).await {
                tracing::warn!(%why, "cannot delete the expired undelivered statements");
            }
            procedure::expire_copies(&mut session, EXPIRY_INTERVAL_MS, are_needed).await
        };
        if let Err(why) = expire.await {
            tracing::warn!(%why, "cannot delete the expired copies of the data");
        }
        *self.aged_at.locked() = Some(Instant::now());
    }
}

/// Ages the undelivered statements. Unless they `are_needed` by an open plan or an unhealthy node, also
/// deletes them once they have expired.
async fn expire_statements(session: &mut Session<'_>, are_needed: bool) -> Result<(), DataError> {
    let control = session.site.control();
    let paths = run_blocking(move || control.undelivered()).await?;
    let age = StatementAge::next(session.state.statement_age, &paths, EXPIRY_INTERVAL_MS)
        .filter(|_| !session.protector.has_lost_writes());
    if !are_needed && age.is_some_and(StatementAge::has_expired) {
        run_blocking(move || statement_expiry::delete(&paths)).await?;
    }
    session.state.statement_age = age;
    session.state.persist().await
}

/// Moves the store of copies out of the data directory, if it is there and another place can hold it.
async fn move_store(session: &Session<'_>) {
    let Some(location) = session.state.location() else {
        return;
    };
    let path = location.path.clone();
    let is_inside = run_blocking(move || CopyStore::open(&path).map(|it| it.is_in_data_dir()));
    // If the daemon's sandbox hides the directory of a database that has run, the helper checks.
    let has_run = session.state.last_launch().is_some();
    if is_inside.await.unwrap_or(has_run) {
        session.site.helper.tidy_store(location);
    }
}
