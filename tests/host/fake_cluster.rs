//! A fake cluster for single-host tests. It implements `ClusterLink`, the host agent's interface to
//! the cluster. It accepts every progress report and every request for a permit, and serves
//! binaries as other members would.

use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host::{ClusterLink, Piece, ProposalError};
use aegis_updates_host_database::Peer;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{Generation, NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Goal, Intent, Permit};
use aegis_updates_model::fleet::node::ReportedResult;
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_node::host_machine::AppliedState;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub struct FakeCluster {
    /// The part of the cluster state that concerns this host.
    applied: watch::Sender<AppliedState>,
    /// A counter that increases whenever `applied` changes.
    changes: watch::Sender<u64>,
    /// Every report that the host has sent.
    pub reports: Mutex<Vec<Observation>>,
    /// Every permit that the host has requested.
    pub permits: Mutex<Vec<Permit>>,
    /// The members that `choose_source_peer` offers as download sources, in order, with the bytes
    /// that each returns for any digest.
    pub senders: Vec<(NodeName, Vec<u8>)>,
    /// The members that `peers` lists, with the binary that each still stores from an earlier
    /// update.
    pub stored_binaries: Vec<(NodeName, Vec<u8>)>,
    /// The database address of each of those members.
    pub peer_address: String,
    pub others_have_no_peers: bool,
}

impl FakeCluster {
    pub fn new() -> Self {
        let initial = AppliedState {
            generation: Generation::default(),
            intent: None,
            is_plan_active: true,
            open_permits: Vec::new(),
            losses: Vec::new(),
            result: None,
            sequence: 0,
            accepted: None,
            observe_only: false,
            others_unverified: false,
            drain_over: false,
            is_plan_irreversible: false,
            statements: Default::default(),
            spread: Default::default(),
        };
        Self {
            applied: watch::channel(initial).0,
            changes: watch::channel(0).0,
            reports: Mutex::default(),
            permits: Mutex::default(),
            senders: Vec::new(),
            stored_binaries: Vec::new(),
            peer_address: String::new(),
            others_have_no_peers: false,
        }
    }

    /// Gives the host a new intent, with the waiting periods of an update set to zero. The
    /// generation is a counter that identifies the intent.
    pub fn set_intent(&self, goal: Goal) {
        self.apply(|applied| {
            applied.generation = applied.generation.next();
            applied.intent = Some(Intent {
                generation: applied.generation,
                plan: PlanId(1),
                goal,
                deadlines: Deadlines {
                    drain_grace: Millis(0),
                    ready_settle: Millis(0),
                    soak: Millis(0),
                    health_interval: Millis(20),
                    ..Deadlines::default()
                },
                grant: None,
                hard_fork: false,
                hooks: Vec::new(),
                restart: false,
                backup_to_restore: None,
                data_policy: Default::default(),
            });
        });
    }

    /// Marks the current intent as part of a hard fork.
    pub fn set_hard_fork(&self) {
        self.apply(|applied| applied.intent.as_mut().unwrap().hard_fork = true);
    }

    /// Waits for the host to report the result of its intent.
    pub async fn wait_for_result(&self) -> IntentResult {
        let mut applied = self.applied.subscribe();
        let finished_state = applied.wait_for(|applied| applied.result.is_some()).await;
        finished_state.unwrap().result.clone().unwrap().outcome
    }

    /// Changes the state and notifies the host.
    fn apply(&self, change: impl FnOnce(&mut AppliedState)) {
        self.applied.send_modify(change);
        self.changes.send_modify(|index| *index += 1);
    }
}

impl ClusterLink for FakeCluster {
    fn applied(&self) -> Option<AppliedState> {
        Some(self.applied.borrow().clone())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn term(&self) -> u64 {
        1
    }

    fn others_have_no_peers(&self) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(self.others_have_no_peers))
    }

    fn peers(&self) -> Vec<Peer> {
        let peer = |(name, _): &(NodeName, Vec<u8>)| Peer {
            name: name.to_string(),
            address: self.peer_address.clone(),
        };
        self.stored_binaries.iter().map(peer).collect()
    }

    fn origins(&self) -> Vec<String> {
        vec!["file://".to_owned()]
    }

    fn choose_source_peer(&self, excluded: &[NodeName]) -> Option<NodeName> {
        let mut names = self.senders.iter().map(|(name, _)| name);
        names.find(|name| !excluded.contains(name)).cloned()
    }

    fn fetch_piece(
        &self,
        member: &NodeName,
        _: Digest,
        offset: u64,
    ) -> BoxFuture<'_, anyhow::Result<Piece>> {
        let mut binaries = self.senders.iter().chain(&self.stored_binaries);
        let source = binaries.find(|(name, _)| name == member);
        let piece = source.map(|(_, bytes)| {
            let rest = bytes.get(offset as usize..).unwrap_or_default();
            let chunk = rest.chunks(100_000).next().unwrap_or_default();
            Piece {
                bytes: chunk.to_vec().into(),
                size: Some(bytes.len() as u64),
            }
        });
        Box::pin(async { piece.ok_or_else(|| anyhow::anyhow!("the transfer failed")) })
    }

    fn contact_age(&self) -> Duration {
        Duration::ZERO
    }

    fn send_report(&self, observation: Observation) -> BoxFuture<'_, Result<(), ProposalError>> {
        self.apply(|applied| {
            applied.sequence = observation.sequence;
            if let Report::Finished {
                outcome: intent_result,
                used_restart_permit: used_permit,
            } = &observation.report
            {
                applied.open_permits.clear();
                applied.result = Some(ReportedResult {
                    outcome: intent_result.clone(),
                    used_restart_permit: *used_permit,
                });
            }
        });
        self.reports.lock().unwrap().push(observation);
        Box::pin(async { Ok(()) })
    }

    fn request_permit(&self, permit: Permit) -> BoxFuture<'_, Result<(), ProposalError>> {
        self.permits.lock().unwrap().push(permit.clone());
        self.apply(|applied| applied.open_permits.push(permit));
        Box::pin(async { Ok(()) })
    }

    fn send_sample(&self, _: Sample) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
