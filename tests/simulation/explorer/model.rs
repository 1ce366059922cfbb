//! The state of the small cluster that the explorer test searches: three hosts, all
//! Raft voters, that run the real state machines. This file also builds the initial state.
//!
//! Messages and decisions in flight are stored as data, and time advances only through a move (one
//! transition). The moves are in `moves`.

use std::rc::Rc;

use aegis_updates_cluster::state_machine::apply::apply_membership;
use aegis_updates_cluster::state_machine::commands::{
    Command, CreateToken, ExecutePlan, FormCluster, JoinCluster, Settings,
};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::intent::Permit;
use aegis_updates_model::fleet::observation::Observation;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::{OnNodeFailure, Strategy};
use aegis_updates_node::host_machine::{Effect, Host as Machine, Ledger};
use aegis_updates_node::host_model::HostModel;

pub const HOSTS: usize = 3;
/// The only plan.
pub const PLAN: PlanId = PlanId(1);

/// Parameters that are fixed for one exploration.
#[derive(Debug, Clone, Copy, Default)]
pub struct Setup {
    /// The index of a host on which the new binary is never healthy.
    pub bad_host: Option<usize>,
    /// A seeded bug: each new leader frees every slot.
    pub new_leaders_free_slots: bool,
}

/// The cluster state at one log index, with a digest that ignores the journal.
#[derive(Debug)]
pub struct CommittedState {
    pub state: State,
    pub index: u64,
    pub digest: String,
}

/// One model host: its agent state machine, its files and its database process.
#[derive(Debug, Clone)]
pub struct ModelHost {
    pub machine: Machine,
    pub model: HostModel,
    pub ready: bool,
    /// The running effect, with its ID.
    pub in_flight: Option<(u64, Effect)>,
    /// The daemon took the database out of rotation while it was serving.
    pub down_by_plan: bool,
    /// The cluster state that this host's member has applied.
    pub applied: Rc<CommittedState>,
    /// The log index at which the member began to lag. It applies nothing until it catches up, at
    /// most `ENTRIES_LATE_MAX` entries later.
    pub lagging_since: Option<u64>,
    /// The state machine when it was last fingerprinted, and that digest. Cached because most moves
    /// change only one host.
    pub cached_fingerprint: Option<Rc<(Machine, Digest)>>,
}

/// A message from a host to the leader: a report, or a request for a permit to drain or restart.
#[derive(Debug, Clone, PartialEq)]
pub enum Message {
    Report(Observation),
    Permit(Permit),
}

/// One state of the search.
#[derive(Debug, Clone)]
pub struct Model {
    pub setup: Setup,
    pub now_ms: u64,
    /// When the newest entry was appended.
    pub appended_ms: u64,
    pub term: u64,
    /// The index of the leader's host.
    pub leader: usize,
    pub committed: Rc<CommittedState>,
    pub hosts: Vec<ModelHost>,
    /// Messages on their way to the leader, each with the index of its sender.
    pub messages: Vec<(usize, Message)>,
    /// A decision that the leader has not appended yet.
    pub decided: Option<Command>,
    /// A delayed decision, with the log index at which the delay began. The leader may decide again
    /// in the meantime.
    pub delayed: Option<(Command, u64)>,
    /// The leader is lagging and has not applied its last proposal.
    pub leader_awaits_apply: bool,
    pub fault_count: u8,
    /// The first violation on this path.
    pub violation: Option<String>,
}

pub fn old_binary() -> Digest {
    Digest::of(b"old")
}

pub fn new_binary() -> Digest {
    Digest::of(b"new")
}

/// Returns the node name of the host at this index.
pub fn name(node: usize) -> NodeName {
    ["a", "b", "c"][node]
        .parse()
        .expect("a letter is a valid node name")
}

/// Returns the Raft member ID of the host at this index.
pub fn member(node: usize) -> MemberId {
    MemberId(node as u64 + 1)
}

impl Model {
    /// Returns the initial state: a formed cluster with the release staged on the plan's nodes. The
    /// order of moves matters only from here on.
    pub fn start(setup: Setup) -> Self {
        let empty_state = Rc::new(CommittedState {
            state: State::default(),
            index: 0,
            digest: String::new(),
        });
        let new_host = |number: usize| ModelHost {
            machine: Machine::new(Ledger::new(name(number))),
            model: HostModel::started(old_binary()),
            ready: true,
            in_flight: None,
            down_by_plan: false,
            applied: Rc::clone(&empty_state),
            lagging_since: None,
            cached_fingerprint: None,
        };
        let mut model = Self {
            setup,
            now_ms: 1_000,
            appended_ms: 1_000,
            term: 1,
            leader: 0,
            committed: Rc::clone(&empty_state),
            hosts: (0..HOSTS).map(new_host).collect(),
            messages: Vec::new(),
            decided: None,
            delayed: None,
            leader_awaits_apply: false,
            fault_count: 0,
            violation: None,
        };
        model.form();
        model.start_plan();
        model
    }

    /// Forms a cluster of all hosts and starts their daemons.
    fn form(&mut self) {
        self.open_term();
        let admin = Principal::Host {
            member: member(0),
            login: None,
        };
        let settings = Settings {
            url_allow: vec!["http://origin/".to_owned()],
            ..Settings::default()
        };
        let founder = FormCluster {
            cluster: "small".to_owned(),
            node: name(0),
            member: member(0),
            address: "http://a".to_owned(),
            api: "http://a".to_owned(),
            peer: "a".to_owned(),
            zone: None,
            key: None,
            observe_only: false,
            settings,
            token: None,
        };
        self.append(admin.clone(), Command::FormCluster(founder));
        // Each other host joins with its own token.
        for node in 1..HOSTS {
            let secret = Digest::of(name(node).as_str().as_bytes());
            let token = Command::CreateToken(CreateToken {
                id: format!("join-{node}"),
                hash: secret,
                grants: Permission::Join,
                ttl_ms: 1_000_000,
                key: None,
            });
            self.append(admin.clone(), token);
            let host = name(node).to_string();
            let joiner = JoinCluster {
                token: secret,
                nonce: secret,
                node: name(node),
                address: format!("http://{host}"),
                api: format!("http://{host}"),
                peer: host,
                zone: None,
                key: None,
                observe_only: false,
            };
            self.append(admin.clone(), Command::JoinCluster(joiner));
        }
        let mut state = self.committed.state.clone();
        let members: Vec<_> = (0..HOSTS).map(member).collect();
        // All members vote. `false`: this is not a joint configuration.
        apply_membership(&mut state, self.position(), &members, &members, false);
        self.commit_state(state);
        for node in 0..HOSTS {
            self.restart_daemon(node);
        }
    }

    /// Waits for every host's first report, then starts the plan and runs until it is staged.
    fn start_plan(&mut self) {
        let admin = Principal::Host {
            member: member(0),
            login: None,
        };
        self.run_until(|model| {
            model
                .committed
                .state
                .nodes
                .values()
                .all(|node| node.sequence > 0)
        });
        let release = Release {
            version: semver::Version::new(2, 0, 0),
            url: "http://origin/new".to_owned(),
            sha256: new_binary(),
            upgrades_from: None,
            back_up_data: false,
            hard_fork: false,
            irreversible: false,
        };
        let spec = Spec {
            release: Some(release),
            drain_ms: None,
            // The plan covers the leader's node and one more. The third member only votes and
            // serves.
            nodes: Some([name(0), name(1)].into()),
            strategy: strategy(),
            data: Default::default(),
            kept_waits: Default::default(),
        };
        self.append(admin.clone(), Command::CreatePlan(spec));
        let execute = Command::ExecutePlan(ExecutePlan {
            plan: PLAN,
            revision: None,
            preview_digest: None,
        });
        self.append(admin, execute);
        self.run_until(|model| {
            model
                .committed
                .state
                .active_plan()
                .is_some_and(|plan| plan.all_staged())
        });
    }

    /// Takes the first normal move repeatedly until the condition holds.
    fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        for _ in 0..200 {
            if condition(self) {
                return;
            }
            let first = self.normal_moves().into_iter().next();
            self.apply_move(&first.expect("a move is possible"));
        }
        panic!("the setup did not reach the expected state");
    }
}

/// Returns a strategy without fixed delays. `min_available` alone would allow two databases to be
/// down, so only `max_unavailable` keeps it to one.
fn strategy() -> Strategy {
    let zero = Millis(0);
    Strategy {
        min_available: Some(1),
        on_node_failure: OnNodeFailure::RollbackAll,
        deadlines: Deadlines {
            drain_grace: zero,
            ready_settle: zero,
            soak: zero,
            health_successes: 1,
            verify: Millis(2_000),
            ..Deadlines::default()
        },
        ..Strategy::default()
    }
}
