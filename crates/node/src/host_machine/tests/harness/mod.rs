//! The test harness: one host state machine with a model of its database, disk and Raft log.
//!
//! The harness performs actions synchronously and can inject failures, crashes and freezes. On
//! every call of `advance`, it checks the guarantees that the real driver relies on.

mod effects;

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{Generation, PlanId};
use aegis_updates_model::base::now::Now;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::fleet::intent::{Goal, Intent, Permit, PermitKind};
use aegis_updates_model::fleet::node::ReportedResult;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Report,
};
use aegis_updates_model::fleet::view::Replication;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use crate::host_machine::ledger::EffectOwner;
use crate::host_machine::{
    Action, AppliedState, Effect, EffectDone, Failure, HealthProbe, Host, Input, LaunchConfig,
    Ledger, ManagerStatus, Process, advance,
};
use crate::host_model::HostModel;

pub(crate) fn binary(version: &str) -> Binary {
    Binary {
        version: version.to_owned(),
        digest: Digest::of(version.as_bytes()),
    }
}

/// The binary that the host runs at the start of a test.
pub(crate) fn old() -> Binary {
    binary("1.0.0")
}

/// The binary that tests update to.
pub(crate) fn new() -> Binary {
    binary("1.1.0")
}

/// Updates from the old binary to the new one.
pub(crate) fn update() -> Goal {
    Goal::Update {
        target: new(),
        rollback_target: old(),
        back_up_data: false,
        is_rollback_plan: false,
        irreversible: false,
    }
}

/// Stages the new binary. Without a URL, the host checks its saved copy instead of downloading.
pub(crate) fn stage(url: Option<&str>) -> Goal {
    Goal::Stage {
        target: new(),
        url: url.map(str::to_owned),
        allow_drift: false,
        back_up_data: false,
    }
}

/// Rolls back to the old binary. `is_unhealthy` means that the leader granted the rollback because
/// the node was unhealthy.
pub(crate) fn rollback(is_unhealthy: bool) -> Goal {
    Goal::Rollback {
        target: old(),
        is_unhealthy,
        must_keep_writes: false,
    }
}

/// Whether the daemon crashes just before or just after an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    Before,
    After,
}

/// One host under test. Tests set the public fields to inject faults and read them to check
/// results.
pub(crate) struct Harness {
    pub host: Host,
    /// The ledger as last persisted. Only this survives a crash.
    pub disk: Ledger,
    pub now: Now,
    /// The node's replicated state in the model Raft log.
    pub applied: AppliedState,
    /// Whether the host can reach a quorum.
    pub contact: bool,
    /// The kinds of permit that the leader grants. It rejects the others.
    pub allowed_permits: BTreeSet<PermitKind>,
    /// Requests for this kind of permit get no response.
    pub ignored_permit: Option<PermitKind>,
    pub model: HostModel,
    /// The database can serve clients before its peers have seen it rejoin.
    pub serves_alone: bool,
    pub replication: Option<Replication>,
    /// How long each probe waits for the database.
    pub response_ms: u64,
    /// Probes return no result, as when they time out or cannot inspect the process.
    pub probes_are_lost: bool,
    pub manager: ManagerStatus,
    /// Staging wrote the prepared file, which stays for the update that follows.
    is_prepared_early: bool,
    /// Binaries that are unhealthy when they run.
    pub unhealthy: BTreeSet<Digest>,
    /// A running database responds even while it is unhealthy.
    pub always_responds: bool,
    /// Binaries whose certificate the daemon does not trust.
    pub untrusted: BTreeSet<Digest>,
    /// Whether load balancers may send clients to the node.
    pub ready: bool,
    /// When each peer database last saw this node, or `None` if it does not list the node.
    pub peers: BTreeMap<String, Option<u64>>,
    /// Peers no longer see this node.
    pub unseen_by_peers: bool,
    /// Failures to inject, by effect name. Each is used once.
    pub failures: Vec<(&'static str, Failure)>,
    /// Crashes the daemon once, at the named effect.
    pub crash_at: Option<(&'static str, CrashPoint)>,
    /// Every binary becomes healthy when this effect runs.
    pub heals_at: Option<&'static str>,
    /// The supervisor starts the installed binary just before this effect, once.
    pub revives_before: Option<&'static str>,
    /// The name of the next effect to block. `held` is the effect that is blocked.
    held_name: Option<&'static str>,
    held: Option<(u64, Effect)>,
    /// The built-in supervisor manages the database.
    pub supervised: bool,
    /// Freezes the host for this many milliseconds before the named effect, once.
    pub freeze_ms_before: Option<(&'static str, u64)>,
    /// The names of the effects that ran, in order.
    pub effects: Vec<&'static str>,
    /// The reports that the log accepted, in order.
    pub reports: Vec<Report>,
    /// The number of database processes that the machine started.
    pub start_count: u32,
    /// The binary that an update last saved for a rollback.
    pub backed_up: Option<Digest>,
    /// The binaries whose data was copied between a stop and a start.
    pub data_copies: Vec<Digest>,
    pub rehearsed: Option<DataTask>,
    /// The data checks give the next binary its own files back.
    pub restores_own_files: bool,
    /// Whether the latest stop asked for the database to stay down.
    stays_down: bool,
    /// New intents belong to a restart plan.
    pub is_restart_plan: bool,
    /// The launch configuration of the latest start.
    pub launch_config: Option<LaunchConfig>,
    /// Binaries that were saved outside any work.
    pub saved_binaries: Vec<Digest>,
    pub permit_requests: Vec<Permit>,
    /// The sequence number and time of every proposed report.
    pub proposed: Vec<(u64, u64)>,
    /// The IDs of the effects that the machine cancelled.
    pub cancelled: Vec<u64>,
}

impl Harness {
    /// Creates a host whose database is healthy on the old binary.
    pub(crate) fn new() -> Self {
        let ledger = Ledger::new("node-1".parse().expect("a valid node name"));
        let mut model = HostModel::started(old().digest);
        // Both binaries are stored, so that a test can skip staging.
        model.backups.extend([old().digest, new().digest]);
        let mut harness = Self {
            host: Host::new(ledger.clone()),
            disk: ledger,
            now: Now {
                boot: Digest::of(b"boot"),
                ms: 1_000_000,
            },
            applied: AppliedState {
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
            },
            contact: true,
            allowed_permits: BTreeSet::from([PermitKind::Drain, PermitKind::Restart]),
            ignored_permit: None,
            model,
            serves_alone: false,
            replication: None,
            response_ms: 0,
            probes_are_lost: false,
            manager: ManagerStatus::default(),
            is_prepared_early: false,
            unhealthy: BTreeSet::new(),
            always_responds: false,
            untrusted: BTreeSet::new(),
            ready: true,
            peers: BTreeMap::from([("node-2".to_owned(), Some(0))]),
            unseen_by_peers: false,
            failures: Vec::new(),
            crash_at: None,
            heals_at: None,
            revives_before: None,
            held_name: None,
            held: None,
            supervised: true,
            freeze_ms_before: None,
            effects: Vec::new(),
            reports: Vec::new(),
            start_count: 0,
            backed_up: None,
            rehearsed: None,
            restores_own_files: false,
            data_copies: Vec::new(),
            stays_down: false,
            is_restart_plan: false,
            launch_config: None,
            saved_binaries: Vec::new(),
            permit_requests: Vec::new(),
            proposed: Vec::new(),
            cancelled: Vec::new(),
        };
        harness.send(Input::Restarted);
        harness.run_for(1_000);
        harness
    }

    /// Returns the short timeouts that every intent in these tests uses.
    pub(crate) fn deadlines() -> Deadlines {
        Deadlines {
            drain_grace: Millis(1_000),
            ready_settle: Millis(500),
            soak: Millis(2_000),
            verify: Millis(10_000),
            start: Millis(5_000),
            rejoin: Millis(10_000),
            health_grace: Millis(3_000),
            ..Deadlines::default()
        }
    }

    /// Commits a new generation and delivers it to the machine.
    pub(crate) fn apply_intent(&mut self, goal: Goal) {
        self.commit_intent(goal);
        self.send(Input::AppliedState(self.applied.clone()));
    }

    /// Commits a new generation without delivering it yet.
    pub(crate) fn commit_intent(&mut self, goal: Goal) {
        self.applied.generation = self.applied.generation.next();
        self.applied.result = None;
        self.applied.open_permits.clear();
        self.applied.intent = Some(Intent {
            generation: self.applied.generation,
            plan: PlanId(1),
            goal,
            deadlines: Self::deadlines(),
            grant: None,
            hard_fork: false,
            hooks: Vec::new(),
            restart: self.is_restart_plan,
            backup_to_restore: None,
            data_policy: Default::default(),
        });
    }

    /// Returns what a health probe of the model database shows now.
    pub(crate) fn probe(&self) -> HealthProbe {
        let digest = self.model.running;
        let is_access_refused = digest.is_some_and(|digest| self.untrusted.contains(&digest));
        let healthy =
            !is_access_refused && digest.is_some_and(|digest| !self.unhealthy.contains(&digest));
        let version = [old(), new()]
            .into_iter()
            .find(|binary| Some(binary.digest) == digest)
            .map(|binary| binary.version);
        HealthProbe {
            at_ms: self.now.ms - self.response_ms,
            database: Database {
                digest,
                installed: Some(self.model.installed),
                version: version.filter(|_| healthy),
                healthy,
                drained: self.model.drained,
            },
            inspected_ms: 0,
            waited_ms: self.response_ms,
            reports_healthy: healthy || is_access_refused,
            has_response: is_access_refused || (self.always_responds && digest.is_some()),
            is_access_refused,
            process_error: None,
            process: self.model.identity().map(|process| Process {
                supervised: self.supervised,
                ..process
            }),
            detail: None,
            serves_alone: self.serves_alone,
            replication: self.replication.clone(),
            manager: self.manager.clone(),
        }
    }

    /// Advances time in steps of 250 ms, and sends the driver's periodic inputs at each step.
    pub(crate) fn run_for(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(250) {
            self.now.ms += 250;
            // Each peer's `last_seen` time advances while it can see the database.
            for last_seen in self.peers.values_mut().flatten() {
                *last_seen += u64::from(self.model.running.is_some() && !self.unseen_by_peers);
            }
            if self.contact {
                let at_ms = self.now.ms;
                self.send(Input::Contact { at_ms });
            }
            self.send(Input::AppliedState(self.applied.clone()));
            self.deliver_probe();
            self.send(Input::Tick);
        }
    }

    fn deliver_probe(&mut self) {
        if !self.probes_are_lost {
            self.send(Input::HealthProbe(self.probe()));
        }
    }

    /// Runs until the log has the answer to the newest generation, and returns it.
    pub(crate) fn finish(&mut self) -> IntentResult {
        for _ in 0..2_000 {
            if let Some(reported) = &self.applied.result {
                return reported.outcome.clone();
            }
            self.run_for(250);
        }
        panic!("the host reported no result: {:?}", self.host);
    }

    /// Runs until the named effect has started.
    pub(crate) fn run_until_effect(&mut self, name: &'static str) {
        while !self.effects.contains(&name) {
            assert_eq!(self.applied.result, None, "{name} never ran");
            self.run_for(250);
        }
    }

    /// Whether the reported answer says that the work passed its commit point, the swap of the
    /// binary.
    pub(crate) fn passed_commit_point(&self) -> bool {
        self.applied
            .result
            .as_ref()
            .is_some_and(|reported| reported.used_restart_permit)
    }

    /// Kills and restarts the daemon. Only the persisted ledger survives.
    pub(crate) fn crash(&mut self) {
        let text = serde_json::to_string(&self.disk).expect("the ledger should serialize");
        self.host = Host::new(serde_json::from_str(&text).expect("the ledger should deserialize"));
        self.model.restart_daemon();
        self.send(Input::Restarted);
    }

    /// Passes one input to `advance` and performs the resulting actions.
    pub(crate) fn send(&mut self, input: Input) {
        let before = self.host.ledger.clone();
        let actions = advance(&mut self.host, input, self.now);
        // Compare the ledgers without their outboxes, which are checked separately.
        let mut after = self.host.ledger.clone();
        let acknowledged = before.outbox.strip_suffix(after.outbox.as_slice());
        let is_loss = |it: &Observation| matches!(it.report, Report::Noticed(Notice::DataLost(_)));
        let only_acknowledged = acknowledged.is_some_and(|it| !it.iter().any(is_loss));
        after.outbox.clone_from(&before.outbox);
        // `Persist` must appear once and first, unless the only change is that reports other than
        // losses were acknowledged.
        let persist_index = actions
            .iter()
            .rposition(|action| *action == Action::Persist);
        assert_eq!(
            persist_index,
            (after != before || !only_acknowledged).then_some(0)
        );
        for action in actions {
            match action {
                Action::Persist => self.disk = self.host.ledger.clone(),
                Action::SetReady(ready) => self.ready = ready,
                Action::HealthProbe => {
                    self.now.ms += 1 + self.response_ms;
                    self.deliver_probe();
                }
                Action::Propose(observation) => self.apply_report(observation),
                Action::RequestPermit(permit) => self.handle_permit_request(permit),
                Action::Cancel { id } => self.cancelled.push(id),
                Action::Run { id, effect } => {
                    if !self.execute(id, effect) {
                        return;
                    }
                }
            }
        }
    }

    /// Models the log, which accepts only a new report of the newest generation from a connected
    /// host.
    fn apply_report(&mut self, observation: Observation) {
        self.proposed.push((observation.sequence, self.now.ms));
        let is_deliverable = self.contact && observation.sequence > self.applied.sequence;
        if !is_deliverable || observation.generation != self.applied.generation {
            return;
        }
        self.applied.sequence = observation.sequence;
        if let Report::Noticed(Notice::DataLost(loss)) = &observation.report {
            self.applied.losses.push(loss.clone());
        }
        if let Report::Finished {
            outcome: answer,
            used_restart_permit: is_committed,
        } = &observation.report
        {
            let ledger = &self.host.ledger;
            let may_lack_data = ledger.data.missing_data.is_some() || ledger.data.is_unverified;
            assert!(
                self.ready || *is_committed || may_lack_data,
                "the node must be ready before an uncommitted result is reported"
            );
            self.applied.open_permits.clear();
            self.applied.result = Some(ReportedResult {
                outcome: answer.clone(),
                used_restart_permit: *is_committed,
            });
        }
        self.reports.push(observation.report);
    }

    /// Models the leader, which grants, rejects or ignores the request.
    fn handle_permit_request(&mut self, permit: Permit) {
        self.permit_requests.push(permit.clone());
        if !self.contact || self.ignored_permit == Some(permit.kind) {
            return;
        }
        if self.allowed_permits.contains(&permit.kind)
            && permit.generation == self.applied.generation
        {
            self.applied.open_permits.push(permit);
            self.send(Input::AppliedState(self.applied.clone()));
        } else {
            let reason = "a safety check failed".to_owned();
            self.send(Input::PermitRefused { permit, reason });
        }
    }

    /// Runs an effect, with any injected fault. Returns false if the daemon crashed.
    fn execute(&mut self, id: u64, effect: Effect) -> bool {
        // Saving the running binary is background cleanup, so it is recorded separately and gets no
        // injected faults.
        if let Effect::BackUp { digest, .. } = effect
            && let Some(running_effect) = &self.host.ledger.in_flight
            && running_effect.owner == EffectOwner::Cleanup
        {
            self.saved_binaries.push(digest);
            let result = self.model.apply(&effect, self.now.ms);
            self.send(Input::EffectDone(EffectDone { id, result }));
            return true;
        }
        // Inject the faults that precede the effect.
        let name = effect.name();
        if self.crash_at == Some((name, CrashPoint::Before)) {
            self.crash_at = None;
            self.crash();
            return false;
        }
        if let Some((_, ms)) = self.freeze_ms_before.take_if(|(at, _)| *at == name) {
            self.now.ms += ms;
        }
        self.effects.push(name);
        if self.held_name == Some(name) {
            self.held_name = None;
            self.held = Some((id, effect));
            return true;
        }
        if self.heals_at == Some(name) {
            self.unhealthy.clear();
        }
        if self.revives_before.take_if(|at| *at == name).is_some() {
            self.model.running.get_or_insert(self.model.installed);
        }
        // Run the effect, unless a failure is queued for it.
        let failure_index = self.failures.iter().position(|(at, _)| *at == name);
        let result = match failure_index {
            Some(at) => Err(self.failures.remove(at).1),
            None => self.apply_effect(effect),
        };
        if self.crash_at == Some((name, CrashPoint::After)) {
            self.crash_at = None;
            self.crash();
            return false;
        }
        // Every effect takes 5 ms.
        self.now.ms += 5;
        self.send(Input::EffectDone(EffectDone { id, result }));
        true
    }

    /// Blocks the next effect with this name until `release` is called.
    pub(crate) fn hold(&mut self, name: &'static str) {
        self.held_name = Some(name);
    }

    /// Completes the effect that `hold` blocked.
    pub(crate) fn release(&mut self) {
        if let Some((id, effect)) = self.held.take() {
            let result = self.apply_effect(effect);
            self.send(Input::EffectDone(EffectDone { id, result }));
        }
    }

    pub(crate) fn entered_steps(&self) -> Vec<Step> {
        let steps = self.reports.iter().filter_map(|report| match report {
            Report::Entered(step) => Some(*step),
            _ => None,
        });
        steps.collect()
    }

    /// Returns the reported notices, without routine health changes.
    pub(crate) fn notices(&self) -> Vec<&Notice> {
        let notices = self.reports.iter().filter_map(|report| match report {
            Report::Noticed(notice) if *notice != Notice::Changed => Some(notice),
            _ => None,
        });
        notices.collect()
    }

    /// Asserts that the node is in rotation, runs the installed binary and has no leftover file.
    pub(crate) fn assert_clean(&self) {
        assert_eq!(
            self.model.prepared.filter(|_| !self.is_prepared_early),
            None
        );
        assert!(
            self.ready && !self.model.drained,
            "the node should be in rotation"
        );
        assert_eq!(self.model.running, Some(self.model.installed));
    }
}
