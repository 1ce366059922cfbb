//! The replicated cluster state: one metadata row (`head`) and a set of tables. The same rows are
//! stored on disk.
//!
//! `requests` holds the idempotency keys, and `floors` the minimum cache epoch of individual keys.
//! A slot is one unit of the `max_unavailable` budget. A state snapshot is a majority-signed digest
//! of the operator-managed state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::access::replacement;
use aegis_updates_model::access::token::Token;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId, SnapshotId};
use aegis_updates_model::base::limits::VOTERS_MAX;
use aegis_updates_model::base::quorum_math::voter_target;
use aegis_updates_model::base::version;
use aegis_updates_model::fleet::ca_rotation::CaRotation;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::hold::Hold;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::UploadedRelease;
use aegis_updates_model::releases::distribution::Distribution;
use aegis_updates_model::releases::quarantine::Quarantine;
use aegis_updates_model::releases::repository::Repository;
use aegis_updates_model::scopes::Scope;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::attempts::Attempt;
use super::commands::{Change, Settings};
use super::refusal::Refusal;
use super::removed_nodes::RemovedNode;
use super::submission::RequestKey;
use super::table::{Row, Rows, Table};
use super::wall_clock::ClockHistory;
use crate::cache::CacheFloor;
use crate::migration::CheckpointPart;
use crate::snapshots::StateSnapshot;

/// Declares `State` with one `Table` per entry, and the methods that list all tables.
macro_rules! state {
    ($($table:ident: $row:ty,)*) => {
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct State {
            pub head: ClusterMeta,
            $(pub $table: Table<$row>,)*
        }

        impl State {
            pub fn tables(&self) -> Vec<&dyn Rows> {
                vec![$(&self.$table,)*]
            }

            pub fn tables_mut(&mut self) -> Vec<&mut dyn Rows> {
                vec![$(&mut self.$table,)*]
            }
        }
    };
}

state! {
    nodes: Node,
    plans: Plan,
    tokens: Token,
    requests: Request,
    repositories: Repository,
    quarantine: Quarantine,
    snapshots: StateSnapshot,
    scopes: Scope,
    floors: CacheFloor,
    uploads: UploadedRelease,
    attempts: Attempt,
    checkpoint: CheckpointPart,
}

/// The part of the state that is not in a table. It is stored as one row.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterMeta {
    /// `None` until the cluster is formed.
    pub cluster: Option<Cluster>,
    pub clock: Clock,
    #[serde(default, skip_serializing_if = "ClockHistory::is_default")]
    pub clock_history: ClockHistory,
    pub term: Term,
    pub membership: Membership,
    /// The number of plans created so far, which is also the newest plan's ID.
    #[serde(rename = "next_plan")]
    pub plans_created: u64,
    /// The member ID for the next host that joins.
    pub next_member: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The end of the journal, which is the hash-chained audit log.
    pub journal: JournalHead,
    /// The cluster version whose rules apply to this state.
    #[serde(default = "crate::migration::unrecorded_version")]
    pub version: version::Cluster,
    #[serde(default)]
    #[serde(rename = "next_snapshot")]
    pub snapshots_proposed: u64,
    /// The sequence number of the newest completed state snapshot.
    #[serde(default)]
    pub snapshot_epoch: u64,
    /// Increases when the members, the administrators or the trusted repository change.
    #[serde(default)]
    pub identity_epoch: u64,
    /// The number of administrator replacements accepted so far. Approvers sign it, so their
    /// signatures cannot be replayed.
    #[serde(default)]
    pub admins_replaced: u64,
    /// The administrator replacements that are waiting for their identity epoch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replacements: Vec<replacement::Replacement>,
    /// The identity epoch when the newest state snapshot was proposed.
    #[serde(default)]
    pub snapshot_identity_epoch: u64,
    /// The number of plans that had been created when the newest state snapshot was proposed.
    #[serde(default)]
    #[serde(rename = "snapshot_plan")]
    pub plans_at_last_snapshot: u64,
    /// The minimum cache epoch of all keys: cached values from an earlier epoch are not served. A
    /// key can have a higher minimum in `floors`.
    #[serde(default)]
    pub cache_floor: u64,
    /// The log index of the newest cache invalidation.
    #[serde(default)]
    #[serde(rename = "invalidated")]
    pub last_invalidation_index: u64,
    /// The CA rotation in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "authority")]
    pub ca_rotation: Option<CaRotation>,
    /// The operators' temporary stops on rolling updates, by holder. May include expired ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub holds: BTreeMap<String, Hold>,
    /// The number of rollbacks started, by failure class. The counts only increase, even when old
    /// plans are pruned.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "turned")]
    pub rollback_counts: BTreeMap<String, u64>,
    /// The journal position (log index, ordinal) up to which notifications have been sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notified: Option<(u64, u32)>,
    /// Like `notified`, for each receiver.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub notified_by_receiver: BTreeMap<String, (u64, u32)>,
    /// The nodes that have been reported as failing outside a plan, and not yet as recovered.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failing_nodes: BTreeSet<NodeName>,
    /// The labels from a restored backup, by node, until that node joins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub restored_labels: BTreeMap<NodeName, BTreeMap<NodeName, NodeName>>,
    /// What removed nodes get back if they join again, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_nodes: Vec<RemovedNode>,
    /// The discovery and sharing policies.
    #[serde(default, skip_serializing_if = "Distribution::is_default")]
    pub distribution: Distribution,
    /// Whether automatic rolls wait for `ScheduleRolls`, because the restored backup had a window
    /// but no attempts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_policy_unconfirmed: bool,
    /// The applied index at which this member converted its store. It differs between
    /// members, and the leader's checkpoint clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrated_at: Option<u64>,
}

/// The cluster's identity and settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: String,
    /// Increases each time the cluster is recovered from a single member.
    pub incarnation: u64,
    pub settings: Settings,
}

/// The two replicated clocks. They advance only through the leader's timestamps in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    /// Run time, used for deadlines. It nearly stops during an outage, so that the outage does not
    /// cause timeouts.
    pub run_ms: u64,
    /// Wall time, used for timestamps, expiry and windows. It decreases only to undo a forward jump.
    pub wall_ms: u64,
}

/// State that is reset at the start of each Raft term.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub number: u64,
    pub leader: Option<MemberId>,
    /// Whether the term's `OpenTerm` has been applied.
    pub opened: bool,
    /// The failed leadership transfers in this term.
    pub handoff_tries: u32,
    /// Whether the leadership transfer has failed for this term. The leader's node can then be
    /// updated without one.
    pub handoff_failed: bool,
}

/// The Raft membership. `members` includes the voters and the learners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub voters: BTreeSet<MemberId>,
    pub members: BTreeSet<MemberId>,
    /// Whether Raft is in a joint configuration.
    pub joint: bool,
    /// The change that `OpenMembership` announced, until it is committed or abandoned.
    #[serde(rename = "opened")]
    pub open_change: Option<Change>,
    /// The members that an operator demoted to learners. They are never promoted automatically.
    #[serde(default)]
    pub demoted: BTreeSet<MemberId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JournalHead {
    pub last_index: u64,
    pub count: u64,
    pub chain: Digest,
    /// Journal records up to this log index have been exported and pruned.
    #[serde(default)]
    pub pruned: u64,
}

/// An accepted write that had an idempotency key, and its reply.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub actor: Principal,
    pub key: RequestKey,
    pub wall_ms: u64,
    pub reply: Reply,
}

/// The result of an accepted command, which is returned to its proposer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Done,
    /// The command was valid but changed nothing, usually because it was repeated.
    Unchanged,
    Plan {
        id: PlanId,
        revision: u64,
    },
    Joined {
        member: MemberId,
        incarnation: u64,
        cluster: String,
    },
    Token {
        id: String,
    },
    Snapshot {
        id: SnapshotId,
    },
}

impl Default for JournalHead {
    fn default() -> Self {
        Self {
            last_index: 0,
            count: 0,
            chain: Digest::of(b"aegis-updates journal"),
            pruned: 0,
        }
    }
}

impl Membership {
    pub const fn is_changing(&self) -> bool {
        self.joint || self.open_change.is_some()
    }
}

impl State {
    /// Returns the configured maximum number of voters.
    pub fn voters_max(&self) -> usize {
        let cluster = self.head.cluster.as_ref();
        cluster.map_or(VOTERS_MAX, |cluster| cluster.settings.voters_max)
    }

    /// Returns whether a membership change is in progress, or the leader will start one as soon as
    /// the new members have caught up. No plan can start during such a change.
    pub fn is_membership_settling(&self) -> bool {
        let membership = &self.head.membership;
        let nodes = self.nodes.values();
        let eligible = nodes.filter(|node| !membership.demoted.contains(&node.member));
        membership.is_changing()
            || membership.voters.len() < voter_target(eligible.count(), self.voters_max())
    }

    /// Returns the active plans, which have started and not ended. The cost does not grow with the
    /// number of finished plans.
    pub fn active_plans(&self) -> impl Iterator<Item = &Plan> {
        self.plans.open().filter(|plan| plan.status.is_active())
    }

    /// Returns the oldest active plan, if any. `plan_start::check_no_conflict` defines which plans
    /// can be active together.
    pub fn active_plan(&self) -> Option<&Plan> {
        self.active_plans().next()
    }

    /// Returns the plans, beginning with the one that started last. A plan that has not started is
    /// placed by its creation.
    ///
    /// IDs do not give this order, because a pending plan can start after one that was created
    /// later.
    pub fn plans_newest_first(&self) -> std::vec::IntoIter<&Plan> {
        let mut plans = Vec::from_iter(self.plans.values().rev());
        plans.sort_by_key(|it| Reverse(it.executed_wall_ms.unwrap_or(it.created_wall_ms)));
        plans.into_iter()
    }

    /// Returns the active plan that includes this node.
    pub fn active_plan_of(&self, node: &NodeName) -> Option<&Plan> {
        self.active_plans()
            .find(|plan| plan.nodes.contains_key(node))
    }

    /// Returns the IDs of the active plans, for callers that change the state while they iterate.
    pub fn active_plan_ids(&self) -> Vec<PlanId> {
        self.active_plans().map(|plan| plan.id).collect()
    }

    /// Returns whether a run-time deadline is pending, in which case the leader commits an entry
    /// every second to advance the clocks.
    ///
    /// That is the case while a plan is running, an automatic rollback is scheduled after a quorum
    /// loss, a node of an active plan may be down, or a state snapshot is open.
    pub fn has_pending_deadline(&self) -> bool {
        let is_running = |plan: &Plan| {
            let is_progressing = matches!(plan.status, Status::InProgress | Status::RollingBack);
            is_progressing || plan.rollback_notice_until_run_ms.is_some()
        };
        let holds_slot = |node: &Node| node.slot.is_some();
        self.active_plans().any(is_running)
            || self.active_plan().is_some() && self.nodes.values().any(holds_slot)
            || self.snapshots.open().next().is_some()
    }

    pub fn plan(&self, id: PlanId) -> Result<&Plan, Refusal> {
        self.plans.get(&id).ok_or(Refusal::UnknownPlan { plan: id })
    }

    pub(crate) fn plan_mut(&mut self, id: PlanId) -> Result<&mut Plan, Refusal> {
        let plan = self.plans.get_mut(&id);
        plan.ok_or(Refusal::UnknownPlan { plan: id })
    }

    pub fn node(&self, name: &NodeName) -> Result<&Node, Refusal> {
        self.nodes.get(name).ok_or_else(|| Refusal::UnknownNode {
            node: name.to_string(),
        })
    }

    pub fn node_mut(&mut self, name: &NodeName) -> Result<&mut Node, Refusal> {
        let node = self.nodes.get_mut(name);
        node.ok_or_else(|| Refusal::UnknownNode {
            node: name.to_string(),
        })
    }

    pub fn node_of_member(&self, member: MemberId) -> Option<&Node> {
        self.nodes.values().find(|node| node.member == member)
    }

    /// Returns the actor's name as it is stored. The name stays readable after the node or token is
    /// removed.
    pub fn name_of(&self, actor: &Principal) -> String {
        self.name_with_hint(actor, None)
    }

    /// Like `name_of`, but checks `likely_node` first to avoid a scan of all nodes.
    pub(crate) fn name_with_hint(
        &self,
        actor: &Principal,
        likely_node: Option<&NodeName>,
    ) -> String {
        let likely_node = likely_node.and_then(|name| self.nodes.get(name));
        let mut nodes = likely_node.into_iter().chain(self.nodes.values());
        let mut node = |member| match nodes.find(|node| node.member == member) {
            Some(node) => node.name.to_string(),
            None => member.to_string(),
        };
        match actor {
            Principal::Token { id, .. } => format!("token {id}"),
            Principal::Host {
                member,
                login: None,
            } => format!("host {}", node(*member)),
            Principal::Host {
                member,
                login: Some(person),
            } => format!("person {person}@{}", node(*member)),
            Principal::Member { member } => format!("member {}", node(*member)),
        }
    }

    /// Returns the nodes other than `except` that hold a slot, and so may be down.
    pub(crate) fn other_slot_holders<'a>(
        &'a self,
        except: &'a NodeName,
    ) -> impl Iterator<Item = &'a Node> {
        self.nodes
            .values()
            .filter(move |node| node.slot.is_some() && node.name != *except)
    }

    /// Returns the nodes other than `except` that hold no slot. Only these can count as available.
    pub(crate) fn other_nodes_without_slot<'a>(
        &'a self,
        except: &'a NodeName,
    ) -> impl Iterator<Item = &'a Node> {
        self.nodes
            .values()
            .filter(move |node| node.slot.is_none() && node.name != *except)
    }

    /// Returns the minimum cache epoch that a value needs to be served under this key.
    pub fn cache_floor(&self, key: &str) -> u64 {
        let key_floor = self.floors.get(&key.to_owned()).map(|floor| floor.epoch);
        key_floor.unwrap_or(0).max(self.head.cache_floor)
    }

    pub fn run_ms(&self) -> u64 {
        self.head.clock.run_ms
    }
}

impl Row for Node {
    type Key = NodeName;
    const KIND: &'static str = "node";

    fn key(&self) -> NodeName {
        self.name.clone()
    }

    fn name(key: &NodeName) -> String {
        key.to_string()
    }
}

impl Row for Token {
    type Key = String;
    const KIND: &'static str = "token";

    fn key(&self) -> String {
        self.id.clone()
    }

    fn name(key: &String) -> String {
        key.clone()
    }
}

impl Row for Request {
    type Key = (Principal, String);
    const KIND: &'static str = "request";

    fn key(&self) -> (Principal, String) {
        (self.actor.clone(), self.key.key.clone())
    }

    fn name((actor, key): &(Principal, String)) -> String {
        Digest::of(format!("{actor}\n{key}").as_bytes()).to_string()
    }
}

/// The cluster trusts at most one repository, so the key is `()`.
impl Row for Repository {
    type Key = ();
    const KIND: &'static str = "repository";

    fn key(&self) {}

    fn name((): &()) -> String {
        "trusted".to_owned()
    }
}

impl Row for Quarantine {
    type Key = Digest;
    const KIND: &'static str = "quarantine";

    fn key(&self) -> Digest {
        self.sha256
    }

    fn name(sha256: &Digest) -> String {
        sha256.to_string()
    }
}

impl Row for StateSnapshot {
    type Key = SnapshotId;
    const KIND: &'static str = "snapshot";

    fn key(&self) -> SnapshotId {
        self.id
    }

    fn name(key: &SnapshotId) -> String {
        format!("{:020}", key.0)
    }

    fn is_open(&self) -> bool {
        self.is_open()
    }
}

impl Row for Scope {
    type Key = NodeName;
    const KIND: &'static str = "scope";

    fn key(&self) -> NodeName {
        self.name.clone()
    }

    fn name(key: &NodeName) -> String {
        key.to_string()
    }
}

impl Row for CacheFloor {
    type Key = String;
    const KIND: &'static str = "floor";

    fn key(&self) -> String {
        self.key.clone()
    }

    fn name(key: &String) -> String {
        Digest::of(key.as_bytes()).to_string()
    }
}

impl Row for UploadedRelease {
    type Key = u64;
    const KIND: &'static str = "upload";

    fn key(&self) -> u64 {
        self.number
    }

    fn name(number: &u64) -> String {
        format!("{number:020}")
    }
}
