//! Reports the state of the data checks: to the cluster in each health sample, and to a node that is leaving
//! its cluster. Nothing here waits for a running step of the checks.

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::status::{DataStatus, LostData};
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_node::host_machine::{DataOutcome, Ledger};

use super::launcher::Helper;
use super::rehearsal::Forecasts;
use super::state::State;
use super::{Protector, standby};

/// Returns the data losses that are in the stored state, and have not yet been passed to the ledger.
pub async fn stored_losses(helper: &Helper) -> Vec<LostData> {
    let state = State::load(helper).await.unwrap_or_default();
    let is_between_plans = true;
    let delivery = state.records.delivery(is_between_plans);
    let mut losses = DataOutcome::from_findings(&delivery.findings).lost;
    losses.extend(delivery.losses);
    losses.extend(standby::stored_losses(helper).await);
    losses
}

impl Protector {
    /// Returns the estimated times of this node's restart and rollback.
    pub(crate) fn forecasts(&self) -> Forecasts {
        let state = self.state_file.published();
        state.map(|it| it.forecasts).unwrap_or_default()
    }

    /// Returns the state of the data checks that this host reports to the cluster.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn status(&self) -> DataStatus {
        // A background task examines which binaries can read the data, and puts each result in the stored
        // state. Read its list of examined binaries before the state. In the other order, the status could
        // list a binary as examined and lack its result.
        let examined = self.probed_binaries.examined();
        let state = self.state_file.published();
        let mut status = state.map(|it| it.records.status()).unwrap_or_default();
        status.examined_binaries = if self.site.adapter.surveys_files() {
            examined
        } else {
            None
        };
        status.pending_losses.extend(self.standby.pending_losses());
        // Table gaps show which tables lack replicated writes. The stored state has the gaps found outside
        // a plan, and `Standby` has those found during one. Each plan clears the former, so if they exist,
        // they are the newer ones. Gaps are shown only until an operator acknowledges the loss.
        if status.table_gaps.is_empty() {
            status.table_gaps = self.standby.table_gaps.locked().clone();
        }
        if !self.has_lost_writes() {
            status.table_gaps.0.clear();
        }
        self.secrets.add_status(&mut status);
        status.last_backup_unix_ms = self.backups.last_unix_ms();
        status
    }

    /// Like `status`, but adds the losses of replicated writes that are in the ledger and have not yet been
    /// reported to the cluster.
    pub(crate) fn status_with(&self, ledger: &Ledger) -> DataStatus {
        let mut status = self.status();
        for observation in &ledger.outbox {
            if let Report::Noticed(Notice::DataLost(loss)) = &observation.report
                && loss.model == REPLICATED_WRITES
                && !status.pending_losses.contains(loss)
            {
                status.pending_losses.push(loss.clone());
            }
        }
        status
    }
}
