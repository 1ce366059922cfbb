//! Builds a Raft log one command at a time, playing the operator, the leader and the hosts.
//! `scripts` uses it to produce the logs with which the state machine is checked for compatibility
//! with older releases.
//!
//! Nodes and members are identified by number: node `n2` belongs to member 2.

use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, AdvanceEpoch, Command, ExecutePlan, Grant, Purpose, Tick,
};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::Submission;
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::base::limits::RUN_STEP_MAX;
use aegis_updates_model::fleet::intent::{Evidence, Permit, PermitKind};
use aegis_updates_model::fleet::observation::{Database, IntentResult, Observation, Report};
use aegis_updates_model::plans::spec::{Binary, Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;

use super::record::committed_entries;
use super::{Entry, Payload};

pub const PLAN: PlanId = PlanId(1);

/// A log under construction, led by `n1`, and the state that it has produced so far.
pub struct Log {
    pub entries: Vec<Entry>,
    pub state: State,
    /// The wall time that the next entries carry.
    pub wall_ms: u64,
    /// The operator's reason, attached to the next entry only.
    pub reason: Option<String>,
}

impl Log {
    /// Simulates a healthy cluster until just before its operator creates the first plan.
    pub fn with_formed_cluster(hosts: usize) -> Self {
        let mut config = fixed_config(hosts);
        config.voters = 3;
        // Seed 1, without storing the trace.
        let mut world = World::new(1, config, false);
        world.form();
        world.run_until(2_500, |_| false);
        Self {
            entries: committed_entries(&world),
            wall_ms: world.oracle.state.head.clock.wall_ms,
            state: world.oracle.state,
            reason: None,
        }
    }

    fn append(&mut self, actor: Principal, elapsed_ms: u64, command: Command) {
        let entry = Entry {
            term: self.state.head.term.number,
            leader: MemberId(1),
            payload: Payload::Submission(Box::new(Submission {
                elapsed_ms,
                run_ms: None,
                wall_ms: self.wall_ms,
                actor,
                reason: self.reason.take(),
                request: None,
                command,
            })),
            expected: None,
        };
        entry.apply(&mut self.state);
        self.entries.push(entry);
    }

    /// Appends a command from the administrator `anna`.
    pub fn append_as_admin(&mut self, command: impl Into<Command>) {
        let (id, role) = ("anna".to_owned(), Role::Admin);
        self.append(Principal::Token { id, role }, 0, command.into());
    }

    /// Appends a command from the member with this number.
    pub fn append_as_member(&mut self, number: u64, command: impl Into<Command>) {
        let member = MemberId(number);
        self.append(Principal::Member { member }, 0, command.into());
    }

    /// Advances run time by at least `time`, using ticks.
    pub fn wait(&mut self, time: Millis) {
        for _ in 0..time.0.div_ceil(RUN_STEP_MAX.0) {
            let member = MemberId(1);
            let tick = Tick::after(0).into();
            self.append(Principal::Member { member }, RUN_STEP_MAX.0, tick);
        }
    }

    /// Advances the identity epoch, the period in which the members and administrators are fixed.
    pub fn advance_epoch(&mut self) {
        let from = self.state.head.identity_epoch;
        self.append_as_admin(AdvanceEpoch { from });
    }

    /// Creates an update, or a restart if there is no release.
    pub fn create(&mut self, release: Option<Release>, strategy: Strategy) {
        self.append_as_admin(Command::CreatePlan(Spec {
            release,
            drain_ms: None,
            nodes: None,
            strategy,
            data: Default::default(),
            kept_waits: Default::default(),
        }));
    }

    /// Creates a plan and executes it.
    pub fn start(&mut self, release: Option<Release>, strategy: Strategy) {
        self.create(release, strategy);
        self.append_as_admin(ExecutePlan {
            plan: PlanId(self.state.head.plans_created),
            revision: None,
            preview_digest: None,
        });
    }

    /// Starts a plan, and has n1 to n3 report their rollback targets and a staged release.
    pub fn stage(&mut self, release: Option<Release>, strategy: Strategy) {
        self.start(release, strategy);
        for number in 1..=3 {
            let database = self.database(number);
            let rollback_target = Binary {
                version: database.version.clone().unwrap(),
                digest: database.digest.unwrap(),
            };
            self.report(number, database, Report::Preflight { rollback_target });
            self.respond(number, IntentResult::Staged);
        }
    }

    /// Appends a grant, with every node healthy.
    pub fn grant(&mut self, number: u64, purpose: Purpose) {
        let healthy = |node: &NodeName| Evidence {
            node: node.clone(),
            healthy: true,
            age_ms: 0,
        };
        let grant = Grant {
            plan: PLAN,
            revision: self.state.plans[&PLAN].revision,
            node: name(number),
            expected_generation: self.state.nodes[&name(number)].generation,
            purpose,
            evidence: self.state.nodes.keys().map(healthy).collect(),
            others: None,
        };
        self.append_as_member(1, grant);
    }

    /// Accepts a node's permit.
    pub fn permit(&mut self, number: u64, kind: PermitKind) {
        let node = name(number);
        let permit = Permit {
            generation: self.state.nodes[&node].generation,
            kind,
            attempt: 1,
        };
        self.append_as_member(number, AcceptPermit { node, permit });
    }

    /// Takes a node as far as its restart permit.
    pub fn restart(&mut self, number: u64) {
        self.grant(number, Purpose::Update);
        self.permit(number, PermitKind::Drain);
        self.permit(number, PermitKind::Restart);
    }

    fn database(&self, number: u64) -> Database {
        self.state.nodes[&name(number)].database.clone()
    }

    fn report(&mut self, number: u64, database: Database, report: Report) {
        let node = &self.state.nodes[&name(number)];
        let observation = Observation {
            node: name(number),
            generation: node.generation,
            sequence: node.sequence + 1,
            database,
            report,
            outlook: None,
        };
        self.append_as_member(number, observation);
    }

    /// Reports the result of a node's current instruction, with its database unchanged.
    pub fn respond(&mut self, number: u64, result: IntentResult) {
        let (database, used_permit) = (self.database(number), true);
        self.report(
            number,
            database,
            Report::Finished {
                outcome: result,
                used_restart_permit: used_permit,
            },
        );
    }

    /// Like `respond`, but the database now runs `binary` and reports the new version.
    pub fn respond_running(&mut self, number: u64, binary: Digest, result: IntentResult) {
        let database = Database {
            digest: Some(binary),
            installed: Some(binary),
            version: Some(release().version.to_string()),
            ..self.database(number)
        };
        let used_permit = true;
        self.report(
            number,
            database,
            Report::Finished {
                outcome: result,
                used_restart_permit: used_permit,
            },
        );
    }
}

pub fn name(number: u64) -> NodeName {
    format!("n{number}").parse().unwrap()
}

/// Returns the release that the scripts install.
pub fn release() -> Release {
    Release {
        version: "1.1.0".parse().unwrap(),
        url: "http://origin/new".to_owned(),
        sha256: Digest::of(b"new"),
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        irreversible: false,
    }
}
