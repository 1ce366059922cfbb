//! Sends what the state machine proposes for the Raft log: permit requests and progress reports.
//!
//! The state machine learns of a success from the replicated state, so only failures are sent back to it.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::observation::{Observation, Report};
use aegis_updates_model::statements::Verdict;
use aegis_updates_node::host_machine::Input;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{Background, Driver, DriverEvent};
use crate::agent::effects::HostEffects;
use crate::cluster_link::{ClusterLink, ProposalError};

/// How long the request for a drain permit waits for `HostEffects::before_drain`. This is half of the
/// permit's lease.
const PREPARE_WAIT: Duration = Duration::from_secs(2);
/// How long a restart's final report waits for `HostEffects::after_update`. That call waits for the
/// replacement of a binary that several nodes on this machine were started from, because an operator may
/// start that binary as soon as the plan has ended.
const SHARED_BINARY_WAIT: Duration = Duration::from_secs(8);

impl Driver {
    /// Asks the leader for a permit in the background, and tells the state machine if it is not
    /// granted.
    pub(super) fn request_permit(&self, background: &Background, permit: Permit) {
        let link = self.link.clone();
        let events = background.events.clone();
        let effects = self.effects.clone();
        tokio::spawn(async move {
            if permit.kind == PermitKind::Drain {
                // Prepare the process manager for the restart while the node still serves. The preparation
                // is a separate task, so it continues after the timeout, and the drain then waits for it.
                let prepared = tokio::spawn(async move { effects.before_drain().await });
                let _ = timeout(PREPARE_WAIT, prepared).await;
            }
            let reason = match link.request_permit(permit.clone()).await {
                Err(error @ (ProposalError::Refused { .. } | ProposalError::NotWritten(_))) => {
                    error.to_string()
                }
                // If the permit was granted, it appears in the applied state or expires unused.
                Ok(()) | Err(ProposalError::OutcomeUnknown) => return,
            };
            tracing::info!(reason, "permit not granted");
            let _ = events.send(DriverEvent::Input(Input::PermitRefused { permit, reason }));
        });
    }
}

/// Sends reports one at a time, so that they reach the Raft log in order, and tells the state machine of
/// each rejection.
pub(super) async fn send_reports(
    effects: Arc<dyn HostEffects>,
    link: Arc<dyn ClusterLink>,
    mut report_queue: mpsc::Receiver<Observation>,
    events: mpsc::UnboundedSender<DriverEvent>,
) {
    // The state machine repeats a report until the log has it, and only its first sending waits.
    let mut awaited_sequence = None;
    while let Some(observation) = report_queue.recv().await {
        let sequence = observation.sequence;
        if ends_restart(&observation.report) && awaited_sequence != Some(sequence) {
            awaited_sequence = Some(sequence);
            let _ = timeout(SHARED_BINARY_WAIT, effects.after_update()).await;
        }
        // If more statements fail on the new release, the peers' replicated writes may have failed too.
        // That is recorded before the report is sent, so that a crash cannot skip the record.
        if reports_failing_statements(&observation.report)
            && let Some(protector) = effects.protector()
            && let Err(why) = protector.standby.note_failing_statements().await
        {
            tracing::warn!(%why, "cannot record that replicated writes may be missing");
        }
        match link.send_report(observation).await {
            Err(refusal @ ProposalError::Refused { .. }) => {
                tracing::warn!(sequence, %refusal, "the cluster rejected a report from this host");
                let _ = events.send(DriverEvent::Input(Input::ReportRefused { sequence }));
            }
            Ok(()) | Err(ProposalError::NotWritten(_) | ProposalError::OutcomeUnknown) => {}
        }
    }
}

fn ends_restart(report: &Report) -> bool {
    matches!(
        report,
        Report::Finished {
            used_restart_permit: true,
            ..
        }
    )
}

fn reports_failing_statements(report: &Report) -> bool {
    matches!(report, Report::Statements(it) if it.verdict == Verdict::Rose)
}
