//! Keeps track of what a restart outside a plan would lose, so that the loss can be reported once the
//! process is gone.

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
/// The pause after a count is at least this multiple of its duration.
const COUNT_PAUSE_FACTOR: u32 = 100;

/// Counts one process of a database without a data directory, as rarely as its changes allow.
#[derive(Default)]
pub(super) struct VolatileWatch {
    next_count: Option<Instant>,
    /// `Aegis::totals` at the last count.
    totals: Option<[u64; 5]>,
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

impl VolatileWatch {
    /// Stores the models in which the holder of `state` has records, if they may have changed.
    pub(crate) async fn update(
        &mut self,
        site: &Site,
        state_file: &StateFile,
        state: &State,
    ) -> Result<(), DataError> {
        let began = Instant::now();
        let carry = state.records.carry();
        let Some((launch, holder)) = state.last_launch().zip(carry.holder()) else {
            return Ok(());
        };
        let in_memory = site.adapter.models_in_memory();
        // Once a stored model has records, any restart raises the alarm.
        let totals = match holder.volatile().is_subset(&in_memory) {
            true => site.adapter.as_aegis()?.totals().await,
            false => None,
        };
        if totals == self.totals && self.next_count.is_some_and(|at| began < at) {
            return Ok(());
        }
        let models = models(&site.adapter, launch).await;
        self.next_count = Some(began + COUNT_INTERVAL.max(began.elapsed() * COUNT_PAUSE_FACTOR));
        let mut current = state_file.lock().await?;
        // A successor would have responded with nothing.
        let process = running_holder(current.records.carry());
        let is_same = process.is_some() && process == running_holder(carry);
        let Some(models) = models.filter(|_| is_same) else {
            return Ok(());
        };
        let has_secrets = !models.is_disjoint(&in_memory);
        current.records.carry_mut().record_volatile(models)?;
        current.persist().await?;
        drop(current);
        self.totals = totals;
        if has_secrets {
            // The names only improve a report.
            let _ = names::record_held(site).await;
        }
        Ok(())
    }
}
