//! A fake cluster for single-host tests. It implements the agent's `Link` and accepts every report
//! and permit request.

use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::{Generation, NodeName, PlanId};
use aegis_updates_core::fleet::intent::{Goal, Intent, Permit};
use aegis_updates_core::fleet::node::Answered;
use aegis_updates_core::fleet::observation::{Answer, Observation, Report};
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::host_machine::Applied;
use aegis_updates_core::plans::deadlines::Deadlines;
use aegis_updates_host::adapter::Peer;
use aegis_updates_host::binary::fetch::shared::Piece;
use aegis_updates_host::link::{Link, ProposalError};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub struct Log {
    applied: watch::Sender<Applied>,
    changes: watch::Sender<u64>,
    pub reports: Mutex<Vec<Observation>>,
    pub permits: Mutex<Vec<Permit>>,
    /// The bytes that each sending member returns for any digest, in the order that the members are
    /// tried.
    pub shares: Vec<(NodeName, Vec<u8>)>,
    /// The binaries that other members still store from earlier rolls.
    pub kept: Vec<(NodeName, Vec<u8>)>,
}

impl Log {
    pub fn new() -> Self {
        let nothing = Applied {
            generation: Generation::default(),
            intent: None,
            live: true,
            open: Vec::new(),
            answered: None,
            sequence: 0,
            accepted: None,
            watched: false,
            others_behind: false,
            drain_over: false,
        };
        Self {
            applied: watch::channel(nothing).0,
            changes: watch::channel(0).0,
            reports: Mutex::default(),
            permits: Mutex::default(),
            shares: Vec::new(),
            kept: Vec::new(),
        }
    }

    /// Gives the host a new intent (its desired state), with no drain grace, settle or soak time.
    pub fn intend(&self, goal: Goal) {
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
                granted: None,
                hard_fork: false,
                hooks: Vec::new(),
                restart: false,
                restore: None,
                data: Default::default(),
            });
        });
    }

    /// Waits for the host to report the result of its intent.
    pub async fn answer(&self) -> Answer {
        let mut applied = self.applied.subscribe();
        let answered = applied.wait_for(|applied| applied.answered.is_some()).await;
        answered.unwrap().answered.clone().unwrap().answer
    }

    fn apply(&self, change: impl FnOnce(&mut Applied)) {
        self.applied.send_modify(change);
        self.changes.send_modify(|index| *index += 1);
    }
}

impl Link for Log {
    fn applied(&self) -> Option<Applied> {
        Some(self.applied.borrow().clone())
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn term(&self) -> u64 {
        1
    }

    fn peers(&self) -> Vec<Peer> {
        let peer = |(name, _): &(NodeName, Vec<u8>)| Peer {
            name: name.to_string(),
            address: String::new(),
        };
        self.kept.iter().map(peer).collect()
    }

    fn origins(&self) -> Vec<String> {
        vec!["file://".to_owned()]
    }

    fn sender(&self, left_out: &[NodeName]) -> Option<NodeName> {
        let mut names = self.shares.iter().map(|(name, _)| name);
        names.find(|name| !left_out.contains(name)).cloned()
    }

    fn piece(&self, of: &NodeName, _: Digest, offset: u64) -> BoxFuture<'_, Result<Piece, String>> {
        let mut shares = self.shares.iter().chain(&self.kept);
        let found = shares.find(|(name, _)| name == of);
        let piece = found.map(|(_, bytes)| {
            let rest = bytes.get(offset as usize..).unwrap_or_default();
            let some = rest.chunks(100_000).next().unwrap_or_default();
            Piece {
                bytes: some.to_vec().into(),
                size: Some(bytes.len() as u64),
            }
        });
        Box::pin(async { piece.ok_or_else(|| "it broke off".to_owned()) })
    }

    fn contact_age(&self) -> Duration {
        Duration::ZERO
    }

    fn observe(&self, observation: Observation) -> BoxFuture<'_, Result<(), ProposalError>> {
        self.apply(|applied| {
            applied.sequence = observation.sequence;
            if let Report::Answered { answer, acted } = &observation.report {
                applied.open.clear();
                applied.answered = Some(Answered {
                    answer: answer.clone(),
                    acted: *acted,
                });
            }
        });
        self.reports.lock().unwrap().push(observation);
        Box::pin(async { Ok(()) })
    }

    fn permit(&self, permit: Permit) -> BoxFuture<'_, Result<(), ProposalError>> {
        self.permits.lock().unwrap().push(permit.clone());
        self.apply(|applied| applied.open.push(permit));
        Box::pin(async { Ok(()) })
    }

    fn sample(&self, _: Sample) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
