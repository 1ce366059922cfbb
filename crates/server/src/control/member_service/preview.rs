//! Computes a plan preview on the leader: what a rolling update, restart or drain would do, without
//! changing the cluster.
//!
//! `predict` computes what follows from the cluster state. Each host then checks whether it can
//! fetch and install the release.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::preview::{add_delegation_errors, missing_forecast_warning, predict};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::view::{ClusterView, Host, Liveness};
use tokio::time::sleep;

use super::MemberService;
use super::forecast::add_balancer_warning;
use super::host_checks::group_cautions;
use crate::control::peers::wire::{LeaderResponse, PreviewRequest, PreviewResponse};

/// How often to check whether every host has sent a health sample.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl MemberService {
    /// Computes the preview if this member is the leader.
    pub(crate) async fn handle_preview(&self, request: &PreviewRequest) -> PreviewResponse {
        if !self.is_leader() {
            return LeaderResponse::NotLeader;
        }
        let (state, view) = self.wait_for_samples().await;
        let mut preview = predict(&state, &view, &request.spec);
        // Run the release checks and collect the data warnings on the hosts, in parallel.
        let checks = async {
            match &request.spec.release {
                Some(release) => self.check_release_on_all_hosts(&state, release).await,
                None => BTreeMap::new(),
            }
        };
        let (mut checks, (data_warnings, missing), stranding, ()) = tokio::join!(
            checks,
            self.collect_data_cautions(&state, &request.spec),
            self.find_stranding_nodes(&state, &request.spec),
            self.add_forecasts(&state, &view, &request.spec, &mut preview)
        );
        preview.cautions.extend(data_warnings);
        add_balancer_warning(&mut preview, &stranding);
        preview.binary_path = checks.values().find_map(|check| check.binary_path.clone());
        let stored_bytes = checks.values().find_map(|check| check.stored_bytes);
        // Without sharing, one host's copy is of no use to the others.
        let stored_bytes = stored_bytes.filter(|_| self.policy_allows_sharing());
        preview.cautions.extend(group_cautions(
            checks
                .iter()
                .map(|(name, it)| (name.as_str(), it.problems.clone())),
        ));
        // Add each host's result to its node in the preview.
        for node in preview.waves.iter_mut().flatten() {
            node.forecast_missing |= !node.already_there && missing.contains(&node.node);
            if let Some(check) = checks.remove(&node.node) {
                check.apply_to(stored_bytes, node);
            }
        }
        let warning = missing_forecast_warning(&preview.waves);
        preview.cautions.extend(warning);
        add_delegation_errors(&mut preview, &request.spec);
        LeaderResponse::Known(preview)
    }

    /// Returns the state and the leader's view, after waiting briefly for hosts that have not yet
    /// sent a sample in this term.
    ///
    /// A new leader receives samples from all hosts within a second or two. Without the wait, it
    /// would report a healthy cluster as blocked.
    async fn wait_for_samples(&self) -> (Arc<State>, Arc<ClusterView>) {
        loop {
            let state = self.replica.state();
            let consensus = self.replica.consensus();
            let view = self.replica.evidence().view(&state, &consensus);
            let is_awaited = |host: &Host| {
                host.liveness == Liveness::Unknown && host.unreachable_for < HEALTH_AGE_MAX
            };
            if !view.hosts.values().any(is_awaited) {
                return (state, view);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
