//! Moves and expires the copies of the data directory, and remembers that there are none.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aegis_updates_host_database::CopyStore;
use aegis_updates_host_os::{MutexExt as _, run_blocking, unix_ms};
use aegis_updates_node::data::procedure;

use super::Protector;
use super::session::Session;

const EXPIRY_RETRY_MS: u64 = 600_000;

#[derive(Default)]
pub(super) struct CopyUpkeep {
    is_store_checked: AtomicBool,
    /// After a failed deletion, the earliest time of the next attempt.
    retry_unix_ms: AtomicU64,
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
        let expiry_ms = match protector.state_file.published() {
            Some(state) => state.records.next_expiry_unix_ms().unwrap_or(u64::MAX),
            None => 0,
        };
        let now_ms = unix_ms();
        if now_ms < expiry_ms.max(self.retry_unix_ms.load(Ordering::Relaxed)) {
            return;
        }
        let expire = async {
            match Session::try_begin(protector).await? {
                Some(mut session) => procedure::expire_by_age(&mut session).await,
                None => Ok(()),
            }
        };
        if let Err(why) = expire.await {
            tracing::warn!(%why, "cannot delete the expired copies of the data");
            let retry_ms = now_ms.saturating_add(EXPIRY_RETRY_MS);
            self.retry_unix_ms.store(retry_ms, Ordering::Relaxed);
        }
    }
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
