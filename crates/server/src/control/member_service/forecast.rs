//! Adds to a plan preview the refusals that the hosts already know of.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_api::member::Preview;
use aegis_updates_api::preview::{deduct_skipped_waits, forgotten_warning};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::forecast::{Forecast, STRANDED_WRITES};
use aegis_updates_model::plans::spec::{Kind, Spec};
use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::MemberService;
use super::host_checks::{CHECK_TIMEOUT, group_cautions};
use crate::control::peers::{client, wire};

/// Limits the counts that previews cause, because even a read-only user can request one.
const FORECAST_LIFETIME: Duration = Duration::from_secs(1);
/// Limits how often health samples search for the database's process.
const STORAGE_LIFETIME: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Caches {
    forecast: Cache<Forecast>,
    drain: Cache<Option<Result<(), Objection>>>,
    is_in_memory: Cache<bool>,
    strands_writes: Cache<bool>,
}

#[derive(Default)]
struct Cache<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Cache<T> {
    async fn get(&self, lifetime: Duration, fresh: impl Future<Output = T>) -> T {
        let mut cached = self.0.lock().await;
        if let Some((_, value)) = cached.as_ref().filter(|(at, _)| at.elapsed() < lifetime) {
            return value.clone();
        }
        let value = fresh.await;
        *cached = Some((Instant::now(), value.clone()));
        value
    }
}

impl MemberService {
    /// Returns the local host's forecast, or `None` after a timeout.
    pub(crate) async fn forecast(&self) -> Option<Forecast> {
        let fresh = async {
            let (mut forecast, outside_peers) =
                tokio::join!(self.local_host.forecast(), self.find_outside_peers());
            forecast.outside_peers = outside_peers;
            forecast
        };
        let forecast = self
            .forecasts
            .forecast
            .get(FORECAST_LIFETIME, Box::pin(fresh));
        timeout(CHECK_TIMEOUT, forecast).await.ok()
    }

    /// Returns the local host's decision about a drain that accepts no loss, or `None` if it has made none.
    pub(crate) async fn check_drain(&self) -> Option<Result<(), Objection>> {
        let cache = &self.forecasts.drain;
        let decision = cache.get(FORECAST_LIFETIME, self.local_host.check_drain());
        timeout(CHECK_TIMEOUT, decision).await.ok()?
    }

    /// Adds what the node's host would refuse the drain for.
    async fn add_drain_losses(&self, state: &State, spec: &Spec, preview: &mut Preview) {
        // The check takes the host's lock, which an active plan may need.
        if preview.refused.is_some() {
            return;
        }
        let Some(node) = preview.waves.iter_mut().flatten().next() else {
            return;
        };
        let Some(member) = state.nodes.get(&node.node).map(|it| it.member) else {
            return;
        };
        let decision = if member == self.replica.me() {
            self.check_drain().await
        } else {
            let peers = self.replica.member().peer_client();
            let response = client::request(&peers, member, wire::DRAIN_CHECK, &(), CHECK_TIMEOUT);
            response.await.unwrap_or_default()
        };
        node.forecast.drain_loses = match &decision {
            Some(Ok(())) => Some(BTreeSet::new()),
            Some(Err(objection)) => objection.offered_consent().map(|it| it.models.clone()),
            None => None,
        };
        node.forecast = std::mem::take(&mut node.forecast).under(&spec.data);
        if let Some(Err(objection)) = decision
            && (node.forecast.is_refusal() || node.forecast.drain_loses.is_none())
        {
            let caution = (node.node.as_str(), vec![objection.to_string()]);
            preview.cautions.extend(group_cautions([caution]));
        }
    }

    pub(crate) async fn has_no_peers(&self) -> bool {
        self.local_host.has_no_peers().await
    }

    pub(crate) async fn sql_digest(&self) -> Option<Digest> {
        self.local_host.sql_digest().await
    }

    pub(super) async fn is_in_memory(&self) -> bool {
        let cache = &self.forecasts.is_in_memory;
        cache
            .get(STORAGE_LIFETIME, self.local_host.is_in_memory())
            .await
    }

    pub(crate) async fn strands_writes(&self) -> bool {
        let cache = &self.forecasts.strands_writes;
        let strands = cache.get(FORECAST_LIFETIME, self.local_host.strands_writes());
        timeout(CHECK_TIMEOUT, strands).await.unwrap_or(false)
    }

    /// Returns the plan's nodes whose clients a balancer would move away from their data (R20).
    pub(super) async fn find_stranding_nodes(&self, state: &State, spec: &Spec) -> Vec<NodeName> {
        if state.nodes.len() < 2 {
            return Vec::new();
        }
        let peers = self.replica.member().peer_client();
        let is_selected = |name| spec.nodes.as_ref().is_none_or(|it| it.contains(name));
        let nodes = state.nodes.values().filter(|it| is_selected(&it.name));
        let requests = nodes.map(async |node| {
            let strands_writes = if node.member == self.replica.me() {
                self.strands_writes().await
            } else {
                client::request(
                    &peers,
                    node.member,
                    wire::STRANDS_WRITES,
                    &(),
                    CHECK_TIMEOUT,
                )
                .await
                .ok()?
            };
            strands_writes.then(|| node.name.clone())
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    pub(super) async fn add_forecasts(
        &self,
        state: &State,
        view: &ClusterView,
        spec: &Spec,
        preview: &mut Preview,
    ) {
        if spec.kind() == Kind::Drain {
            return self.add_drain_losses(state, spec, preview).await;
        }
        let peers = self.replica.member().peer_client();
        let requests = preview.waves.iter_mut().flatten().map(async |node| {
            let member = state
                .nodes
                .get(&node.node)
                .filter(|_| !node.already_there)?
                .member;
            let forecast = if member == self.replica.me() {
                self.forecast().await
            } else {
                client::request(&peers, member, wire::FORECAST, &(), CHECK_TIMEOUT)
                    .await
                    .unwrap_or_default()
            };
            node.forecast_missing = forecast.is_none();
            node.forecast = forecast?.under(&spec.data);
            let sample = view.fresh_sample(&node.node);
            node.forecast.restart_ms = sample.and_then(|it| it.remarks.expected_pace().restart_ms);
            // The hosts' cautions already have the other causes.
            let mut cautions = node.forecast.warnings();
            if spec.kind() != Kind::Rollback {
                let is_restart = spec.kind() == Kind::Restart;
                cautions.extend(
                    node.forecast
                        .settings
                        .cautions(is_restart, spec.strategy.allow_drift),
                );
            }
            Some((node.node.as_str(), cautions))
        });
        let cautions = group_cautions(join_all(requests).await.into_iter().flatten());
        deduct_skipped_waits(preview, spec);
        preview.cautions.extend(forgotten_warning(&preview.waves));
        preview.cautions.extend(cautions);
    }
}

/// Adds the result of `MemberService::find_stranding_nodes` to a preview.
pub(super) fn add_balancer_warning(preview: &mut Preview, stranding: &[NodeName]) {
    let mut warnings = Vec::new();
    for node in preview.waves.iter_mut().flatten() {
        node.forecast.strands_writes = !node.already_there && stranding.contains(&node.node);
        if node.forecast.strands_writes {
            warnings.push((node.node.as_str(), vec![STRANDED_WRITES.to_owned()]));
        }
    }
    preview.cautions.extend(group_cautions(warnings));
}
