//! The test harness: a cluster state to which tests apply log entries directly, without Raft or
//! hosts.
//!
//! Nodes are identified by number, so node 2 is `n2`. Node 1 is the leader, and every database
//! starts healthy on the old binary.
//!
//! A grant lets a plan disrupt a node and gives it a slot, one unit of `max_unavailable`. A permit
//! is the host's lease for a drain or restart. A generation is the version of a node's desired
//! state. Staging fetches and verifies the binary.

use std::collections::BTreeSet;

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Evidence, Permit, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Observation, Rejoin, Report,
};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Plan, Scope, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use aegis_updates_model::plans::spec::{Binary, Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;

use crate::journal::fact::Fact;
use crate::state_machine::apply::{apply, apply_membership};
use crate::state_machine::commands::{
    AcceptPermit, Command, ExecutePlan, FormCluster, Grant, OpenTerm, Purpose, Settings,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};
use crate::state_machine::submission::{Position, Submission};

/// The ID of the first plan that a test creates.
pub const PLAN: PlanId = PlanId(1);
/// The wall time at which every test starts, in Unix milliseconds.
pub const START_WALL_MS: u64 = 1_795_000_000_000;
/// The only entry of the URL allowlist.
pub(crate) const ALLOWED_URL: &str = "https://a.example/";
const LEADER: MemberId = MemberId(1);

/// A cluster state, with the term and wall time to use for the next entry.
pub struct TestCluster {
    pub state: State,
    pub term: u64,
    pub wall_ms: u64,
    /// The journal facts that the newest entry recorded.
    pub facts: Vec<Fact>,
}

impl TestCluster {
    /// Forms a cluster of `nodes` voters, which `n1` leads.
    pub fn with_nodes(nodes: u64) -> Self {
        let mut cluster = Self {
            state: State::default(),
            // An arbitrary term.
            term: 7,
            wall_ms: START_WALL_MS,
            facts: Vec::new(),
        };
        cluster.apply_as_leader(Command::OpenTerm(OpenTerm { idle_ms: None }));
        cluster.apply_as_leader(Command::FormCluster(form_cluster()));
        let first_node = cluster.node(1).clone();
        for number in 1..=nodes {
            let node = Node {
                name: name(number),
                member: MemberId(number),
                database: healthy(old_binary()),
                ..first_node.clone()
            };
            cluster.state.nodes.insert(node);
        }
        let members: Vec<MemberId> = (1..=nodes).map(MemberId).collect();
        let position = cluster.position();
        // `false`: not a joint configuration.
        apply_membership(&mut cluster.state, position, &members, &members, false);
        cluster
    }

    /// Forms a cluster and starts a plan that every node has staged.
    pub fn rolling(nodes: u64, strategy: Strategy) -> Self {
        let mut cluster = Self::staging(nodes, strategy);
        for number in 1..=nodes {
            cluster
                .report(
                    number,
                    Report::Preflight {
                        rollback_target: old_binary(),
                    },
                )
                .unwrap();
            cluster
                .report_result(number, IntentResult::Staged, false)
                .unwrap();
        }
        cluster
    }

    /// Forms a cluster and starts a plan that no node has staged yet.
    pub fn staging(nodes: u64, strategy: Strategy) -> Self {
        let mut cluster = Self::with_nodes(nodes);
        cluster
            .apply_as_operator(Command::CreatePlan(spec(strategy)))
            .unwrap();
        cluster.apply_as_operator(execute()).unwrap();
        cluster
    }

    fn position(&self) -> Position {
        Position {
            index: self.state.head.applied + 1,
            term: self.term,
            leader: LEADER,
        }
    }

    /// Applies one log entry that `actor` proposed.
    pub fn apply_as(&mut self, actor: Principal, command: Command) -> Result<Reply, Refusal> {
        let submission = Submission {
            elapsed_ms: 0,
            run_ms: None,
            wall_ms: self.wall_ms,
            actor,
            reason: None,
            request: None,
            command,
        };
        let position = self.position();
        let outcome = apply(&mut self.state, position, &submission);
        self.facts = outcome
            .facts
            .into_iter()
            .map(|record| record.fact)
            .collect();
        outcome.result
    }

    pub(crate) fn apply_as_member(
        &mut self,
        number: u64,
        command: Command,
    ) -> Result<Reply, Refusal> {
        let member = MemberId(number);
        self.apply_as(Principal::Member { member }, command)
    }

    pub(crate) fn apply_as_operator(&mut self, command: Command) -> Result<Reply, Refusal> {
        let id = "operator".to_owned();
        let role = Role::Operator;
        self.apply_as(Principal::Token { id, role }, command)
    }

    /// Applies a command from the leader and asserts that it is accepted.
    pub fn apply_as_leader(&mut self, command: Command) {
        let result = self.apply_as_member(LEADER.0, command);
        assert!(result.is_ok(), "{result:?}");
    }

    /// Returns the rejection, if any, that this member's command would get. Does not change the
    /// state.
    pub fn rejection(&self, number: u64, command: Command) -> Option<Refusal> {
        self.fork().apply_as_member(number, command).err()
    }

    /// Returns an independent copy of the cluster.
    pub fn fork(&self) -> Self {
        Self {
            state: self.state.clone(),
            facts: Vec::new(),
            ..*self
        }
    }

    /// Applies a report from the node's host for its newest generation.
    pub fn report(&mut self, number: u64, report: Report) -> Result<Reply, Refusal> {
        let node = self.node(number);
        let observation = Observation {
            node: node.name.clone(),
            generation: node.generation,
            sequence: node.sequence + 1,
            database: node.database.clone(),
            report,
            outlook: None,
        };
        self.apply_as_member(number, Command::Observe(observation))
    }

    /// Reports the result of the node's newest generation. `acted` means that the host used its
    /// restart permit.
    pub(crate) fn report_result(
        &mut self,
        number: u64,
        result: IntentResult,
        acted: bool,
    ) -> Result<Reply, Refusal> {
        self.report(
            number,
            Report::Finished {
                outcome: result,
                used_restart_permit: acted,
            },
        )
    }

    /// Grants the node's update and accepts its drain and restart permits. From then on, only a
    /// rollback undoes the update.
    pub(crate) fn start_update(&mut self, number: u64) {
        self.apply_as_leader(self.grant(number, Purpose::Update, &[]));
        self.permit(number, PermitKind::Drain).unwrap();
        self.permit(number, PermitKind::Restart).unwrap();
    }

    /// Runs the node's update to a successful result.
    pub fn update(&mut self, number: u64) {
        self.start_update(number);
        self.node(number).database = healthy(new_binary());
        self.report_result(number, updated(), true).unwrap();
    }

    /// Applies the node's first request for this permit.
    pub fn permit(&mut self, number: u64, kind: PermitKind) -> Result<Reply, Refusal> {
        let permit = self.permit_request(number, kind);
        self.apply_as_member(number, permit)
    }

    /// Builds the node's first request for this permit.
    pub fn permit_request(&self, number: u64, kind: PermitKind) -> Command {
        let node = &self.state.nodes[&name(number)];
        let permit = Permit {
            generation: node.generation,
            kind,
            attempt: 1,
        };
        let node = node.name.clone();
        Command::AcceptPermit(AcceptPermit { node, permit })
    }

    /// Builds a grant whose evidence covers all nodes and shows the listed ones as unhealthy.
    pub fn grant(&self, number: u64, purpose: Purpose, unhealthy: &[u64]) -> Command {
        let unhealthy: BTreeSet<NodeName> = unhealthy.iter().map(|number| name(*number)).collect();
        let evidence_for = |node: &NodeName| Evidence {
            node: node.clone(),
            healthy: !unhealthy.contains(node),
            age_ms: 100,
        };
        Command::Grant(Grant {
            plan: PLAN,
            revision: self.state.plans[&PLAN].revision,
            node: name(number),
            expected_generation: self.generation(number),
            purpose,
            evidence: self.state.nodes.keys().map(evidence_for).collect(),
            others: None,
        })
    }

    /// Returns the safety check, if any, that would block this command from the leader.
    pub fn blocking_gate(&self, command: Command) -> Option<Gate> {
        match self.rejection(LEADER.0, command) {
            Some(Refusal::GateShut { blocked }) => Some(blocked.gate),
            _ => None,
        }
    }

    /// Whether this command from the leader would be rejected as a stale decision.
    pub fn is_stale(&self, command: Command) -> bool {
        let refusal = self.rejection(LEADER.0, command);
        matches!(refusal, Some(Refusal::StaleDecision { .. }))
    }

    pub fn generation(&self, number: u64) -> Generation {
        self.state.nodes[&name(number)].generation
    }

    pub fn plan(&mut self) -> &mut Plan {
        self.state
            .plans
            .get_mut(&PLAN)
            .expect("the test should have created the plan")
    }

    pub fn status(&self) -> Status {
        self.state.plans[&PLAN].status.clone()
    }

    /// Returns the nodes that the plan's rollback covers, if it has one.
    pub fn rollback_scope(&self) -> Option<Scope> {
        let cause = self.state.plans[&PLAN].rollback.as_ref();
        cause.map(|cause| cause.scope.clone())
    }

    pub fn progress(&mut self, number: u64) -> &mut Progress {
        let entry = self.plan().nodes.get_mut(&name(number));
        entry.expect("the plan has the node")
    }

    /// Returns the name of the node's status in the plan, followed by the failure class if there is
    /// one.
    pub fn node_status(&self, number: u64) -> String {
        let progress = &self.state.plans[&PLAN].nodes[&name(number)];
        match &progress.status {
            progress::Status::Failed { class, .. } => format!("Failed {class}"),
            progress::Status::NeedsOperator { class, .. } => format!("NeedsOperator {class}"),
            status => status.name().to_owned(),
        }
    }

    pub fn node(&mut self, number: u64) -> &mut Node {
        let entry = self.state.nodes.get_mut(&name(number));
        entry.expect("the cluster has the node")
    }

    pub fn holds_slot(&self, number: u64) -> bool {
        self.state.nodes[&name(number)].slot.is_some()
    }
}

/// Returns the name of node `number`.
pub fn name(number: u64) -> NodeName {
    format!("n{number}")
        .parse()
        .expect("`n` followed by a number is a valid node name")
}

pub fn old_binary() -> Binary {
    Binary {
        version: "1.0.0".to_owned(),
        digest: Digest::of(b"old"),
    }
}

pub fn new_binary() -> Binary {
    release().binary()
}

/// Returns the status of a healthy database that runs `binary`.
pub fn healthy(binary: Binary) -> Database {
    Database {
        digest: Some(binary.digest),
        installed: Some(binary.digest),
        version: Some(binary.version),
        healthy: true,
        drained: false,
    }
}

/// Returns the result of a successful update.
pub fn updated() -> IntentResult {
    let rejoin = Rejoin::Peers;
    IntentResult::Updated { rejoin }
}

pub fn release() -> Release {
    Release {
        version: "1.1.0".parse().expect("the literal is a valid version"),
        url: format!("{ALLOWED_URL}new"),
        sha256: Digest::of(b"new"),
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        irreversible: false,
    }
}

pub fn spec(strategy: Strategy) -> Spec {
    Spec {
        release: Some(release()),
        drain_ms: None,
        nodes: None,
        strategy,
        data: Default::default(),
        kept_waits: Default::default(),
    }
}

/// Returns the command that starts `PLAN`.
pub fn execute() -> Command {
    Command::ExecutePlan(ExecutePlan {
        plan: PLAN,
        revision: None,
        preview_digest: None,
    })
}

pub(crate) fn form_cluster() -> FormCluster {
    FormCluster {
        cluster: "c".to_owned(),
        node: name(1),
        member: LEADER,
        address: "http://127.0.0.1:1".to_owned(),
        api: "127.0.0.1:2".to_owned(),
        peer: "127.0.0.1:3".to_owned(),
        zone: None,
        key: None,
        observe_only: false,
        settings: Settings {
            url_allow: vec![ALLOWED_URL.to_owned()],
            ..Settings::default()
        },
        token: None,
    }
}
