//! Records which models have records in a database that runs without a data directory. Such data is
//! *volatile*: any restart erases it.
//!
//! After a crash, nothing is left to count. The host therefore counts while the process runs, and stores
//! the names of the models that have records in the `Carry`, its durable record of what the holder has only
//! in memory. Once that process is gone, the host reports those models as lost.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_host_database::Adapter;
use aegis_updates_host_database::aegis::{Context, KnownItems, Server};
use aegis_updates_host_os::{Launch, unix_ms};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::Reading;
use tokio::time::Instant;

use super::names;
use crate::protection::runs::running_holder;
use crate::protection::site::Site;
use crate::protection::state::State;
use crate::protection::state_file::StateFile;

const COUNT_INTERVAL: Duration = Duration::from_secs(60);
/// The time between two routine counts is at least this multiple of a count's duration, so that
/// counting a large database adds little load.
const COUNT_PAUSE_FACTOR: u32 = 100;

/// Schedules the counts for one database process. A count is due after `COUNT_INTERVAL` or more, and at
/// once if the `totals` change.
#[derive(Default)]
pub(super) struct VolatileWatch {
    next_count: Option<Instant>,
    /// The numbers of keys, documents, rows, secrets and transit (encryption) keys at the last count. They
    /// are much cheaper to read than a count of every model.
    totals: Option<[u64; 5]>,
}

/// Counts the running database, and returns the models whose records a restart would erase. If the daemon
/// cannot log in, it returns the models that may have records. Returns `None` after any other failure.
/// `launch` has the arguments and the environment with which the database was started.
pub(crate) async fn models(adapter: &Adapter, launch: &Launch) -> Option<BTreeSet<String>> {
    // Only the presence of records matters, so the count needs no earlier results and no files.
    let context = Context {
        server: Server::Live {
            started_unix_ms: 0,
            has_copy: false,
        },
        known: KnownItems::default(),
        graph: None,
        not_before: None,
        unix_ms: unix_ms(),
    };
    match adapter.count(&context, async { Ok(None) }).await {
        Ok((reading, _)) => Some(models_with_records(&reading, launch)),
        Err(why) if why.is_login() => Some(models_of_every_version(adapter)),
        Err(_) => None,
    }
}

fn models_with_records(reading: &Reading, launch: &Launch) -> BTreeSet<String> {
    // A comparison with an empty database lists every model that has records as lost.
    let losses = reading.losses(&Reading::default()).into_iter();
    let mut models: BTreeSet<_> = losses.map(|loss| loss.model).collect();
    // With this variable, each start creates the administrator again. If that is the only user, a restart
    // loses no user.
    if launch.environment.contains_key("AEGIS_ADMIN_USERNAME") && reading.total("users") == Some(1)
    {
        models.remove("users");
    }
    models
}

/// Returns the models that all Aegis versions have. `added_models` exist only in later versions or by
/// configuration, so this database may lack them.
fn models_of_every_version(adapter: &Adapter) -> BTreeSet<String> {
    let with_files: BTreeSet<_> = adapter.model_files().into_keys().collect();
    let mut models = &with_files - &adapter.added_models();
    models.extend(adapter.models_in_memory());
    models
}

impl VolatileWatch {
    /// Counts the database if a count is due, and stores in the carry which models have records. If the
    /// database has secrets, this also records their names. `state` is what the caller last read from
    /// `state_file`. That file is not locked during the count, so it may have changed since.
    pub(crate) async fn update(
        &mut self,
        site: &Site,
        state_file: &StateFile,
        state: &State,
    ) -> Result<(), DataError> {
        let began = Instant::now();
        let carry = state.records.carry();
        let (Some(launch), Some(holder)) = (state.last_launch(), carry.holder()) else {
            return Ok(());
        };
        let exportable = site.adapter.models_in_memory();
        // Only the vault can be exported before a restart, so the first record in any other model makes a
        // restart lose data. Until the carry lists such a model, read the cheap totals on every call: a first
        // `INSERT` changes them, and triggers a count at once. Afterwards, the routine counts are enough.
        let loses_nothing_yet = holder.volatile().is_subset(&exportable);
        let totals = if loses_nothing_yet {
            site.adapter.as_aegis()?.totals().await
        } else {
            None
        };
        let is_count_due = totals != self.totals || self.next_count.is_none_or(|at| began >= at);
        if !is_count_due {
            return Ok(());
        }
        let models = models(&site.adapter, launch).await;
        self.next_count = Some(began + COUNT_INTERVAL.max(began.elapsed() * COUNT_PAUSE_FACTOR));
        let mut current = state_file.lock().await?;
        // Discard the count if the process has exited meanwhile. A new, empty process may have responded,
        // and storing its count would erase the list of the models that the exit has lost.
        let process = running_holder(current.records.carry());
        let is_same_run = process.is_some() && process == running_holder(carry);
        if !is_same_run {
            return Ok(());
        }
        let Some(models) = models else {
            return Ok(());
        };
        let has_secrets = !models.is_disjoint(&exportable);
        current.records.carry_mut().record_volatile(models)?;
        current.persist().await?;
        drop(current);
        self.totals = totals;
        if has_secrets {
            // The secrets' names only add detail to the report of a loss, so a failure is ignored.
            let _ = names::record_held(site).await;
        }
        Ok(())
    }
}
