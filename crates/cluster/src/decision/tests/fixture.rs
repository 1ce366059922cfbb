//! The fixture for tests of the leader's decisions: an in-memory cluster in which every safety
//! check passes. An update from 1.0.0 to 1.1.0 is in progress, and every node is healthy and has
//! staged the release.
//!
//! Methods identify a node by its number.

use std::collections::BTreeSet;

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::node::{Node, Slot};
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::fleet::view::{ClusterView, Host, Liveness, Sample, Voter};
use aegis_updates_model::plans::cost::Cost;
use aegis_updates_model::plans::plan::{Canary, Plan, RollbackCause, Scope, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use aegis_updates_model::plans::spec::{Binary, Kind, Release};
use aegis_updates_model::plans::strategy::Strategy;

use crate::advice::delays;
use crate::decision::decide::{Decision, decide};
use crate::state_machine::apply::apply;
use crate::state_machine::commands::{Command, Settings};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Cluster, State, Term};
use crate::state_machine::submission::{Position, Submission};

/// 18 November 2026, a Wednesday, at 11:06 UTC.
pub(crate) const NOW: u64 = 1_795_000_000_000;
pub(crate) const TERM: u64 = 7;
pub(crate) const PLAN: PlanId = PlanId(1);
/// How long too few databases may be serving before a loss of quorum is declared.
pub(crate) const GRACE_MS: u64 = 10_000;

/// The inputs of one decision. Nodes are named `n1`, `n2` and so on, and `n1` is the leader.
pub(crate) struct Fixture {
    pub state: State,
    pub view: ClusterView,
}

impl Fixture {
    pub(crate) fn with_nodes(node_count: u64) -> Self {
        let mut state = State::default();
        let mut view = ClusterView {
            local_member: Some(MemberId(1)),
            is_leader: true,
            term: TERM,
            quorum_ack_age: Some(Millis(50)),
            ..ClusterView::default()
        };
        state.head.cluster = Some(Cluster {
            id: "c".to_owned(),
            incarnation: 1,
            settings: Settings {
                quorum_loss_grace_ms: GRACE_MS,
                ..Settings::default()
            },
        });
        state.head.term = Term {
            number: TERM,
            leader: Some(MemberId(1)),
            opened: true,
            ..Term::default()
        };
        for number in 1..=node_count {
            let (member, name) = (MemberId(number), name(number));
            state.head.membership.voters.insert(member);
            state.head.membership.members.insert(member);
            view.voters.insert(member, Voter { caught_up: true });
            view.clocks.insert(member, NOW);
            view.hosts.insert(name.clone(), reachable_host(true));
            state.nodes.insert(node(number));
        }
        let mut plan = plan();
        plan.nodes = state
            .nodes
            .keys()
            .map(|name| (name.clone(), staged()))
            .collect();
        state.plans.insert(plan);
        Self { state, view }
    }

    pub(crate) fn decide(&self) -> Decision {
        decide(&self.state, &self.view)
    }

    /// Applies a command from the leader, one second after the previous entry.
    pub(crate) fn commit(&mut self, command: Command) {
        self.try_commit(command).unwrap();
    }

    pub(crate) fn try_commit(&mut self, command: Command) -> Result<(), Refusal> {
        let position = Position {
            index: self.state.head.applied + 1,
            term: TERM,
            leader: MemberId(1),
        };
        let submission = Submission {
            elapsed_ms: 1_000,
            run_ms: None,
            wall_ms: NOW,
            actor: Principal::Member {
                member: MemberId(1),
            },
            reason: None,
            request: None,
            command,
        };
        let outcome = apply(&mut self.state, position, &submission);
        outcome.result.map(drop)
    }

    /// Sets the clocks of `n1`, `n2` and so on. The remaining clocks become unknown.
    pub(crate) fn set_clocks(&mut self, clocks: &[u64]) {
        self.view.clocks = (1..).map(MemberId).zip(clocks.iter().copied()).collect();
    }

    /// Returns the node that gets the next grant, or `None` if the decision is not a grant.
    pub(crate) fn next_granted_node(&self) -> Option<String> {
        match self.decide().proposal? {
            Command::Grant(grant) => Some(grant.node.to_string()),
            _ => None,
        }
    }

    /// Asserts that nothing is proposed, and returns the codes of the waits in order.
    pub(crate) fn waits(&self) -> Vec<String> {
        let decision = self.decide();
        assert_eq!(decision.proposal, None);
        let waits = delays::waits(&self.state, &self.view, &decision);
        waits.into_iter().map(|wait| wait.code).collect()
    }

    pub(crate) fn plan(&mut self) -> &mut Plan {
        self.state
            .plans
            .get_mut(&PLAN)
            .expect("the fixture has a plan")
    }

    pub(crate) fn progress(&mut self, number: u64) -> &mut Progress {
        let entry = self.plan().nodes.get_mut(&name(number));
        entry.expect("the plan has the node")
    }

    pub(crate) fn node(&mut self, number: u64) -> &mut Node {
        let entry = self.state.nodes.get_mut(&name(number));
        entry.expect("the fixture has the node")
    }

    pub(crate) fn host(&mut self, number: u64) -> &mut Host {
        self.view.hosts.entry(name(number)).or_default()
    }

    /// Marks the node's database as unhealthy for the last `duration_ms`. Its host stays reachable.
    pub(crate) fn set_unhealthy(&mut self, number: u64, duration_ms: u64) {
        *self.host(number) = Host {
            unhealthy_for: Some(Millis(duration_ms)),
            ..reachable_host(false)
        };
    }

    /// Marks the node's health check as one that could not be run.
    pub(crate) fn set_health_unknown(&mut self, number: u64) {
        let Liveness::Recent { sample, .. } = &mut self.host(number).liveness else {
            panic!("the host should have a recent sample");
        };
        let sample = std::sync::Arc::make_mut(sample);
        (sample.healthy, sample.is_health_unknown) = (false, true);
    }

    /// Marks the node's host as unreachable for the last `duration_ms`.
    pub(crate) fn set_unreachable(&mut self, number: u64, duration_ms: u64) {
        *self.host(number) = Host {
            liveness: Liveness::Unreachable {
                age: Millis(duration_ms),
            },
            unreachable_for: Millis(duration_ms),
            ..Host::default()
        };
    }

    /// Marks a voter as not caught up.
    pub(crate) fn set_lagging(&mut self, number: u64) {
        self.view.voters.insert(MemberId(number), Voter::default());
    }

    pub(crate) fn give_slot(&mut self, number: u64) {
        self.node(number).slot = Some(Slot {
            plan: PLAN,
            was_healthy: true,
            initial_digest: Some(Digest::of(b"old")),
            since_run_ms: 0,
        });
    }

    /// Marks these nodes as updated. `permitted` records that a node was allowed to leave rotation,
    /// so a rollback includes it.
    pub(crate) fn mark_updated(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.progress(number).status = progress::Status::Updated;
            self.progress(number).permitted = true;
        }
    }

    /// Starts a rollback of all nodes.
    pub(crate) fn begin_rollback(&mut self) {
        self.plan().status = Status::RollingBack;
        self.plan().rollback = Some(RollbackCause {
            scope: Scope::All,
            class: aegis_updates_model::base::failure::Class::ManualRollbackRequested,
            since_run_ms: 0,
        });
    }
}

pub(crate) fn name(number: u64) -> NodeName {
    format!("n{number}").parse().expect("a name")
}

fn reachable_host(healthy: bool) -> Host {
    let sample = Sample {
        healthy,
        version: Some("1.0.0".to_owned()),
        digest: Some(Digest::of(b"old")),
        ready: true,
        drained: false,
        safe_to_stop: Ok(()),
        has_response: false,
        is_health_unknown: false,
        replication: None,
        disk_free_bytes: 1 << 30,
        generation: Generation::default(),
        step: None,
        remarks: Default::default(),
    };
    Host {
        liveness: Liveness::Recent {
            age: Millis(100),
            sample: sample.into(),
        },
        ..Host::default()
    }
}

fn node(number: u64) -> Node {
    let address = |port: u64| format!("127.0.0.1:{}", 1_000 * number + port);
    Node {
        name: name(number),
        member: MemberId(number),
        address: format!("http://{}", address(1)),
        api: address(2),
        peer: address(3),
        labels: Default::default(),
        zone: None,
        key: None,
        observe_only: false,
        generation: Generation::default(),
        intent: None,
        open_permits: Vec::new(),
        result: None,
        sequence: 0,
        database: Database::default(),
        slot: None,
        drift: None,
        accepted_digest: None,
        cutover: None,
        marked_down: None,
        losses: Vec::new(),
        lost_in: BTreeSet::new(),
    }
}

fn staged() -> Progress {
    Progress {
        status: progress::Status::Staged,
        rollback_target: Some(Binary {
            version: "1.0.0".to_owned(),
            digest: Digest::of(b"old"),
        }),
        ..Progress::new(0)
    }
}

fn plan() -> Plan {
    Plan {
        id: PLAN,
        kind: Kind::Update,
        release: Some(Release {
            version: "1.1.0".parse().expect("a version"),
            url: "https://origin/new".to_owned(),
            sha256: Digest::of(b"new"),
            upgrades_from: None,
            back_up_data: false,
            hard_fork: false,
            irreversible: false,
        }),
        rolls_back: None,
        requested_nodes: None::<BTreeSet<NodeName>>,
        strategy: Strategy::default(),
        revision: 1,
        creator: "operator".to_owned(),
        created_wall_ms: 0,
        created_index: 0,
        executed_wall_ms: Some(0),
        ended_wall_ms: None,
        status: Status::InProgress,
        cancelling: false,
        rollback: None,
        rollback_notice_until_run_ms: None,
        progressed_run_ms: 0,
        nodes: aegis_updates_model::base::shared::Map::default(),
        detail: None,
        canary: Canary::default(),
        drain_expiry: None,
        overridden: BTreeSet::new(),
        cost: Cost::default(),
        approvals: Vec::new(),
        edits: Vec::new(),
        epoch_fence: None,
        past_point_of_no_return: false,
        is_manual_rollback: false,
        snapshot: None,
        data: Default::default(),
        kept_waits: Default::default(),
        is_paused_for_alarm: false,
        reviews: Default::default(),
        rollback_data: Default::default(),
    }
}
