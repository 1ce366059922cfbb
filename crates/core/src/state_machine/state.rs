//! The whole replicated state: the head, and tables of rows. What lies on disk is the same rows.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::commands::{Change, Settings};
use super::refusal::Refusal;
use super::submission::RequestKey;
use super::table::{Row, Rows, Table};
use crate::access::principal::Principal;
use crate::access::replacement;
use crate::access::token::Token;
use crate::base::digest::Digest;
use crate::base::ids::{MemberId, NodeName, PlanId, SnapshotId};
use crate::base::version;
use crate::cache::Floor;
use crate::fleet::ca_replacement::Replacement;
use crate::fleet::node::Node;
use crate::plans::hold::Hold;
use crate::plans::plan::{Plan, Status};
use crate::plans::spec::Uploaded;
use crate::releases::quarantine::Quarantine;
use crate::releases::repository::Repository;
use crate::scopes::Scope;
use crate::snapshots::Snapshot;

macro_rules! state {
    ($($table:ident: $row:ty,)*) => {
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct State {
            pub head: Head,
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
    snapshots: Snapshot,
    scopes: Scope,
    floors: Floor,
    uploads: Uploaded,
}

/// Everything small; one row.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Head {
    pub cluster: Option<Cluster>,
    pub clock: Clock,
    pub term: Term,
    pub membership: Membership,
    pub next_plan: u64,
    pub next_member: u64,
    pub applied: u64,
    pub journal: JournalHead,
    #[serde(default)]
    pub version: version::Cluster,
    #[serde(default)]
    pub next_snapshot: u64,
    /// That ended with the newest snapshot.
    #[serde(default)]
    pub snapshot_epoch: u64,
    /// Of who is who: it ends when a member, an administrator or the trusted root changes.
    #[serde(default)]
    pub identity_epoch: u64,
    /// Administrators, by the word of the approvers.
    #[serde(default)]
    pub admins_replaced: u64,
    /// Of those, the ones that wait for their epoch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replacements: Vec<replacement::Replacement>,
    /// When the newest snapshot was proposed.
    #[serde(default)]
    pub snapshot_identity_epoch: u64,
    /// And how many plans had been made by then.
    #[serde(default)]
    pub snapshot_plan: u64,
    /// Of every key that has none of its own, or a lower one.
    #[serde(default)]
    pub cache_floor: u64,
    /// The entry of the newest cache invalidation.
    #[serde(default)]
    pub invalidated: u64,
    /// While the cluster's CA is being replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<Replacement>,
    /// By whoever has nothing rolled for a while.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub holds: BTreeMap<String, Hold>,
    /// How many plans have turned, by the code of what made them. Plans are forgotten; this only grows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub turned: BTreeMap<String, u64>,
    /// Up to which place of the journal people were told of events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notified: Option<(u64, u32)>,
    /// The applied index at which this member migrated from stored format 1. It differs between
    /// members, and the leader's checkpoint clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrated_at: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: String,
    pub incarnation: u64,
    pub settings: Settings,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clock {
    /// Stands nearly still through outages.
    pub run_ms: u64,
    /// Never goes back.
    pub wall_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    pub number: u64,
    pub leader: Option<MemberId>,
    pub opened: bool,
    pub handoff_tries: u32,
    /// Three tries failed, or there was no target: the leader's node may be taken all the same.
    pub handoff_failed: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub voters: BTreeSet<MemberId>,
    pub members: BTreeSet<MemberId>,
    pub joint: bool,
    /// A change that is announced and neither committed nor given up.
    pub opened: Option<Change>,
    /// Learners by an operator's word: they get their vote back by another, not by themselves.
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

/// A write that came with an idempotency key, and what came of it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub actor: Principal,
    pub key: RequestKey,
    pub wall_ms: u64,
    pub reply: Reply,
}

/// What applying a command gives its proposer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Done,
    /// The repeated act changed nothing.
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
        self.joint || self.opened.is_some()
    }
}

impl State {
    /// Plans that are at work, however many ended before them.
    pub fn live_plans(&self) -> impl Iterator<Item = &Plan> {
        self.plans.open().filter(|plan| plan.status.is_live())
    }

    /// One that is live, if any is; `machine::starting` says which may be beside each other.
    pub fn live_plan(&self) -> Option<&Plan> {
        self.live_plans().next()
    }

    /// The live plan that this node is part of.
    pub fn live_plan_of(&self, node: &NodeName) -> Option<&Plan> {
        self.live_plans().find(|plan| plan.nodes.contains_key(node))
    }

    /// For those who change the plans while they go through them.
    pub fn live_plan_ids(&self) -> Vec<PlanId> {
        self.live_plans().map(|plan| plan.id).collect()
    }

    /// A deadline in `run` time is pending: a plan moves, a notice runs, a node is in hand, or a snapshot is taken. Then a tick is
    /// committed each second.
    pub fn waits_for_run(&self) -> bool {
        let moves = |plan: &Plan| {
            let moving = matches!(plan.status, Status::InProgress | Status::RollingBack);
            moving || plan.notice_until_run_ms.is_some()
        };
        let in_hand = |node: &Node| node.slot.is_some();
        self.live_plans().any(moves)
            || self.live_plan().is_some() && self.nodes.values().any(in_hand)
            || self.snapshots.open().next().is_some()
    }

    pub fn plan(&self, id: PlanId) -> Result<&Plan, Refusal> {
        self.plans.get(&id).ok_or(Refusal::UnknownPlan { plan: id })
    }

    pub fn plan_mut(&mut self, id: PlanId) -> Result<&mut Plan, Refusal> {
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

    /// Who acts, as it is recorded: by the name that people know, which outlives the node and the token.
    pub fn name_of(&self, actor: &Principal) -> String {
        self.name_at(actor, None)
    }

    /// `likely`: the node to look at before all others.
    pub fn name_at(&self, actor: &Principal, likely: Option<&NodeName>) -> String {
        let likely = likely.and_then(|name| self.nodes.get(name));
        let mut nodes = likely.into_iter().chain(self.nodes.values());
        let mut node = |member| match nodes.find(|node| node.member == member) {
            Some(node) => node.name.to_string(),
            None => member.to_string(),
        };
        match actor {
            Principal::Token { id, .. } => format!("token {id}"),
            Principal::Host {
                member,
                person: None,
            } => format!("host {}", node(*member)),
            Principal::Host {
                member,
                person: Some(person),
            } => format!("person {person}@{}", node(*member)),
            Principal::Member { member } => format!("member {}", node(*member)),
        }
    }

    /// Nodes that hold a slot, but for `except`.
    pub fn slots_besides<'a>(&'a self, except: &'a NodeName) -> impl Iterator<Item = &'a Node> {
        self.nodes
            .values()
            .filter(move |node| node.slot.is_some() && node.name != *except)
    }

    /// Nodes that hold no slot, but for `except`: those a gate may count on.
    pub fn slots_free_nodes<'a>(&'a self, except: &'a NodeName) -> impl Iterator<Item = &'a Node> {
        self.nodes
            .values()
            .filter(move |node| node.slot.is_none() && node.name != *except)
    }

    /// From which epoch on a value that is cached under this key may be served.
    pub fn cache_floor(&self, key: &str) -> u64 {
        let own = self.floors.get(&key.to_owned()).map(|floor| floor.epoch);
        own.unwrap_or(0).max(self.head.cache_floor)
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

/// One at most: releases come from one place.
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

impl Row for Snapshot {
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

impl Row for Floor {
    type Key = String;
    const KIND: &'static str = "floor";

    fn key(&self) -> String {
        self.key.clone()
    }

    fn name(key: &String) -> String {
        Digest::of(key.as_bytes()).to_string()
    }
}

impl Row for Uploaded {
    type Key = u64;
    const KIND: &'static str = "upload";

    fn key(&self) -> u64 {
        self.number
    }

    fn name(number: &u64) -> String {
        format!("{number:020}")
    }
}
