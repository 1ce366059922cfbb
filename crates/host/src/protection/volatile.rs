//! Keeps track of what a restart outside a plan would lose, so that the loss can be reported once the
//! process is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_host_database::adapter::Adapter;
use aegis_updates_host_database::adapter::aegis::count::{Context, KnownItems, Server};
use aegis_updates_host_os::process::identity::ProcessIdentity;
use aegis_updates_host_os::process::launch::Launch;
use aegis_updates_host_os::system::wall_clock::unix_ms;
use aegis_updates_model::data::carry::Carry;
use aegis_updates_model::data::layout::Storage;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_model::data::unknown::Unknown;
use aegis_updates_node::data::host::DataHost as _;
use tokio::time::Instant;

use super::Protector;
use super::carry::{running_holder, vault_written_in};
use super::session::Session;

/// An Aegis without users logs a warning for each request, so these cannot be much shorter.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const COUNT_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a count is at least this multiple of its duration.
const COUNT_PAUSE_FACTOR: u32 = 100;

#[derive(Default)]
pub(super) struct Watch {
    process: Option<ProcessIdentity>,
    next_check: Option<Instant>,
    next_count: Option<Instant>,
    /// `Aegis::totals` at the last count.
    totals: Option<[u64; 5]>,
    /// The time of the vault's files when its names were last recorded.
    named_unix_ms: Option<u64>,
}

/// Returns the models that have records, for a database without a data directory.
pub(crate) async fn models(adapter: &Adapter, launch: &Launch) -> Option<BTreeSet<String>> {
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
        Ok((reading, _)) => {
            let losses = reading.losses(&Reading::default()).into_iter();
            let mut models: BTreeSet<_> = losses.map(|loss| loss.model).collect();
            // Each start creates this user again.
            if launch.environment.contains_key("AEGIS_ADMIN_USERNAME")
                && reading.total("users") == Some(1)
            {
                models.remove("users");
            }
            Some(models)
        }
        // Without a login, every model may have records.
        Err(why) if why.is_login() => {
            let stored: BTreeSet<_> = adapter.model_files().into_keys().collect();
            Some(&(&stored - &adapter.added_models()) | &adapter.models_in_memory())
        }
        Err(_) => None,
    }
}

impl Protector {
    /// Updates the holder's volatile models. Returns whether its vault has changed since it was last
    /// recorded: the next process can overwrite that evidence.
    pub(super) async fn watch_memory(&self, carry: &Carry) -> Result<bool, Unknown> {
        let (mut watch, began) = (self.memory.watch.lock().await, Instant::now());
        let process = running_holder(carry);
        if watch.process != process {
            *watch = Watch {
                process,
                ..Watch::default()
            };
        }
        if watch.next_check.is_some_and(|at| began < at) {
            return Ok(false);
        }
        let Some(session) = Session::try_open(self).await.transpose()? else {
            return Ok(false);
        };
        watch.next_check = Some(began + CHECK_INTERVAL);
        let launch = session
            .state
            .last_launch()
            .filter(|_| session.layout().storage == Storage::Memory);
        let Some(launch) = launch.cloned() else {
            let written = session
                .location()
                .and_then(|it| vault_written_in(&it.path).ok());
            drop(session);
            if let Some(written) = written.filter(|it| *it != watch.named_unix_ms)
                && self.record_secret_names().await
            {
                watch.named_unix_ms = written;
            }
            return Ok(carry.export().is_empty() && written.is_some_and(|it| carry.has_changed(it)));
        };
        drop(session);
        // Once a stored model has records, any restart raises the alarm.
        let has_records = carry
            .holder()
            .is_some_and(|it| !it.volatile().is_subset(&self.adapter.models_in_memory()));
        let totals = match has_records {
            true => None,
            false => self.adapter.as_aegis()?.totals().await,
        };
        if totals == watch.totals && watch.next_count.is_some_and(|at| began < at) {
            return Ok(false);
        }
        let models = models(&self.adapter, &launch).await;
        watch.next_count = Some(began + COUNT_INTERVAL.max(began.elapsed() * COUNT_PAUSE_FACTOR));
        let mut session = Session::open(self).await?;
        let current = session.state.records.carry_mut();
        // A successor would have responded with nothing.
        let is_same = running_holder(carry).is_some_and(|it| running_holder(current) == Some(it));
        if let Some(models) = models.filter(|_| is_same) {
            let has_secrets = !models.is_disjoint(&self.adapter.models_in_memory());
            current.record_volatile(models)?;
            session.persist().await?;
            drop(session);
            watch.totals = totals;
            if has_secrets {
                self.record_secret_names().await;
            }
        }
        Ok(false)
    }
}
