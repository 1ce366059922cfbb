//! What can be recorded: one row a fact, with its fields, the plan and node that it is about, and how people are told. A
//! fact without one of them does not compile. It says what happened, never what should.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::words::{
    answered, became, because, created, entered, followed, invalidated, names, of_scope, returns,
    scheduled, turned,
};
use crate::base::base64::Base64;
use crate::base::digest::Digest;
use crate::base::duration::told;
use crate::base::failure::Class;
use crate::base::ids::{Generation, MemberId, NodeName, PlanId, SnapshotId};
use crate::base::version;
use crate::fleet::ca_replacement::Phase;
use crate::fleet::intent::{Evidence, OthersHealthy, PermitKind};
use crate::fleet::observation::Database;
use crate::plans::gates::Gate;
use crate::plans::progress::Step;
use crate::plans::spec::{Binary, Kind};
use crate::plans::window::Window;
use crate::releases::repository::Versions;
use crate::scopes::RollbackPreference;
use crate::snapshots::Signed;

/// How an operator freed a slot; otherwise the host's answer did.
pub const RELEASED: &str = "released by an operator";

/// What a fact is about, as its row names it.
trait Subject<'a> {
    fn named(self) -> (Option<PlanId>, Option<&'a NodeName>);
}

impl<'a> Subject<'a> for () {
    fn named(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (None, None)
    }
}

impl<'a> Subject<'a> for &'a PlanId {
    fn named(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (Some(*self), None)
    }
}

impl<'a> Subject<'a> for &'a NodeName {
    fn named(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (None, Some(self))
    }
}

impl<'a> Subject<'a> for (&'a PlanId, &'a NodeName) {
    fn named(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (Some(*self.0), Some(self.1))
    }
}

macro_rules! say {
    ($($words:tt)*) => { Some(format!($($words)*)) };
}

macro_rules! facts {
    ($($(#[doc = $doc:literal])* $name:ident {
        $($(#[$meta:meta])* $field:ident: $type:ty),*
    } about $subject:expr => $told:expr;)*) => {
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(tag = "fact", rename_all = "snake_case")]
        pub enum Fact {
            $($(#[doc = $doc])* $name { $($(#[$meta])* $field: $type),* },)*
        }

        impl Fact {
            /// The plan and the node that it is about.
            #[allow(unused_variables, reason = "most fields name neither")]
            pub fn about(&self) -> (Option<PlanId>, Option<&NodeName>) {
                match self { $(Self::$name { $($field),* } => $subject.named(),)* }
            }

            /// What happened, in a few plain words. `None`: another fact of the same moment says it, so that each moment is
            /// told once; nor are steps told that take a moment, since `status` shows what takes longer.
            #[allow(unused_variables, reason = "people are told what matters to them")]
            pub fn sentence(&self) -> Option<String> {
                match self { $(Self::$name { $($field),* } => $told,)* }
            }
        }
    };
}

facts! {
    ClusterFormed { cluster: String, node: NodeName, member: MemberId }
        about () => say!("{node} formed cluster {cluster}");
    NodeJoined { node: NodeName, member: MemberId }
        about node => say!("{node} joined the cluster");
    /// After a majority was lost for good.
    ClusterRecovered { node: NodeName, incarnation: u64 }
        about node => say!("the cluster was recovered from {node} after a majority was permanently lost");
    NodeRemoved { node: NodeName }
        about node => say!("{node} was removed from the cluster");
    NodeArmed { node: NodeName }
        about node => say!("{node} was armed: plans can now update it");
    /// `labels`: all that it has now.
    NodeLabelled { node: NodeName, labels: Vec<String> }
        about node => match labels.is_empty() {
            true => say!("all labels were removed from {node}"),
            false => say!("{node} is labelled {}", labels.join(", ")),
        };
    NodeMoved { node: NodeName, address: String, peer: String }
        about node => say!("the address of {node} changed to {peer}");
    MembershipOpened { change: String }
        about () => say!("membership change started: {change}");
    MembershipClosed { done: bool }
        about () => (!done).then(|| "membership change aborted".to_owned());
    MembershipChanged { voters: Vec<MemberId>, members: Vec<MemberId> }
        about () => say!("membership changed: {} of {} members are voters", voters.len(), members.len());
    SettingsChanged {
        url_allow: Vec<String>,
        release_source: Option<String>,
        voters_max: usize,
        #[serde(default)] approvals: usize,
        #[serde(default)] snapshot_every: u64
    } about () => say!("cluster settings were changed");
    /// `root`: as it was pinned.
    RepositoryTrusted { url: String, product: String, root: Digest }
        about () => say!("repository {url} is now trusted; releases must be signed by it");
    MetadataKept { versions: Versions }
        about () => None;
    /// The trusted repository offers it for the first time.
    ReleaseDeclared { version: String, sha256: Digest }
        about () => say!("release {version} is available");
    ReleaseUploaded { version: String, sha256: Digest }
        about () => say!("release {version} was uploaded");
    BuildersDisagree { version: String, sha256: Digest, builder: String }
        about () => say!("ALARM: {builder} built a different binary from the source of {version}");
    RollsScheduled {
        window: Option<Window>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")] cohorts: BTreeSet<String>
    } about () => Some(scheduled(window.as_ref(), cohorts));
    Quarantined { version: String, sha256: Digest, why: String }
        about () => say!("release {version} was quarantined: {why}");
    QuarantineLifted { version: String, sha256: Digest }
        about () => say!("release {version} was removed from quarantine");
    RollsHeld { reason: String, until_wall_ms: u64 }
        about () => say!("rolls were put on hold: {reason}");
    HoldReleased { of: Vec<String> }
        about () => say!("the hold by {} was released", of.join(" and "));
    ScopeKept {
        scope: NodeName,
        nodes: BTreeSet<NodeName>,
        approvers: BTreeSet<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")] rollback: Option<RollbackPreference>
    } about () => Some(of_scope(scope, nodes, approvers, *rollback));
    ScopeDropped { scope: NodeName }
        about () => say!("scope {scope} was removed");
    VersionRaised { from: version::Cluster, to: version::Cluster }
        about () => say!("the cluster version was permanently raised to {to}");
    /// `phase`: what every member does now. `None`: all have done it, and the CA before counts nowhere.
    AuthorityReplaced { authority: Digest, phase: Option<Phase> }
        about () => say!("{}", followed(*phase));
    /// `node`: the leader's; `None` before the cluster is formed.
    TermOpened { leader: MemberId, node: Option<NodeName>, idle_ms: Option<u64> }
        about () => match node {
            Some(node) => say!("{node} became the leader"),
            None => say!("member {leader} became the leader"),
        };
    HandoffFailed { target: Option<MemberId>, reason: String, tries: u32 }
        about () => say!("leadership transfer failed: {reason}");

    /// `version` is set for an update. Stored format 1 did not record `kind`.
    PlanCreated {
        plan: PlanId,
        kind: Option<Kind>,
        #[serde(default, skip_serializing_if = "Option::is_none")] version: Option<String>
    } about plan => match kind {
        Some(kind) => say!("plan {plan} created {}", created(*kind, version.as_deref())),
        None => say!("plan {plan} created"),
    };
    /// With all that is needed to check it later. `statement`: what was signed.
    PlanApproved { plan: PlanId, by: String, statement: String, key: Base64, signature: Base64 }
        about plan => say!("{by} approved plan {plan}");
    PlanStatus { plan: PlanId, from: String, to: String, detail: Option<String> }
        about plan => say!("plan {plan} {}{}", became(from, to), because(detail));
    PlanCancelling { plan: PlanId }
        about plan => say!("plan {plan} is being cancelled");
    /// `changes`: as in `verify 2m → 10m`. `other_file`: whoever did that is the plan's maker from now on.
    PlanEdited {
        plan: PlanId,
        changes: Vec<String>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")] other_file: bool
    } about plan => say!("plan {plan} was edited: {}", changes.join(", "));
    GateOverridden { plan: PlanId, gate: Gate, #[serde(default)] withdrawn: bool }
        about plan => match withdrawn {
            true => say!("plan {plan}: the override of check `{gate}` was withdrawn"),
            false => say!("plan {plan}: check `{gate}` was overridden"),
        };
    NoReturn { plan: PlanId, node: NodeName }
        about (plan, node) => say!("plan {plan} passed its point of no return on {node}");
    RestoreOrdered { plan: PlanId, node: NodeName, backup: String }
        about (plan, node) => say!("plan {plan}: {node} will be restored from database backup {backup}");
    QuorumLost { plan: PlanId, cause: String }
        about plan => say!("plan {plan}: quorum was lost: {cause}");

    Preflight { plan: PlanId, node: NodeName, running: Database, rollback_target: Binary }
        about (plan, node) => None;
    Granted {
        plan: PlanId,
        node: NodeName,
        generation: Generation,
        goal: String,
        leader: MemberId,
        first: bool,
        evidence: Vec<Evidence>,
        #[serde(default, skip_serializing_if = "Option::is_none")] others: Option<OthersHealthy>
    } about (plan, node) => (goal == "rollback").then(|| format!("{node} is rolling back"));
    Reverted { node: NodeName, generation: Generation }
        about node => say!("{node} is left unchanged");
    Permitted { node: NodeName, generation: Generation, kind: PermitKind, attempt: u64 }
        about node => None;
    StepEntered { plan: PlanId, node: NodeName, generation: Generation, step: Step }
        about (plan, node) => entered(node, *step);
    Answered {
        plan: PlanId,
        node: NodeName,
        generation: Generation,
        answer: String,
        detail: Option<String>,
        database: Database
    } about (plan, node) => answered(node, answer, detail, database);
    SlotFreed { node: NodeName, how: String }
        about node => (how == RELEASED).then(|| format!("the slot of {node} was released"));
    NodeStatus {
        plan: PlanId,
        node: NodeName,
        from: String,
        to: String,
        class: Option<Class>,
        detail: Option<String>
    } about (plan, node) => turned(node, to, detail);
    /// `class`: what that means for the plan.
    CutOff { plan: PlanId, node: NodeName, class: Class }
        about (plan, node) => say!("{node} is unreachable");
    HeardAgain { plan: PlanId, node: NodeName, after_ms: u64 }
        about (plan, node) => say!("{node} is reachable again after {}", told(*after_ms));
    ExternalChange { node: NodeName, detail: String }
        about node => say!("{node} was changed outside aegis-updates: {detail}");
    ActedIsolated { node: NodeName, detail: String }
        about node => say!("{node} acted while isolated from the cluster: {detail}");
    DriftCleared { node: NodeName }
        about node => say!("the external change to {node} was accepted");
    /// Somebody said anew when its drain ends; 0: now.
    Undrained { plan: PlanId, node: NodeName, #[serde(default)] after_ms: u64 }
        about (plan, node) => Some(returns(node, *after_ms));

    /// `keys`: none where it is about all of them.
    CacheInvalidated { keys: Vec<String>, epoch: u64 }
        about () => Some(invalidated(keys, *epoch));
    SnapshotProposed { snapshot: SnapshotId, epoch: u64, digest: Option<Digest>, #[serde(default)] proposer: String }
        about () => None;
    /// `backup`: as the database calls it.
    DatabaseBackedUp { snapshot: SnapshotId, node: NodeName, backup: String }
        about node => say!("state snapshot {snapshot}: {node} created database backup {backup}");
    /// `digest`: of the records. `signatures`: of a majority of the voters, over `snapshots::statement` of these fields.
    SnapshotCompleted {
        snapshot: SnapshotId,
        epoch: u64,
        digest: Digest,
        members: Vec<NodeName>,
        #[serde(default)] cluster: String,
        #[serde(default)] signatures: BTreeMap<NodeName, Signed>
    } about () => say!("state snapshot {snapshot} completed: the cluster state matches on {}", names(members));
    /// Of a member that holds others, or that answered after it was complete.
    SnapshotCompared { snapshot: SnapshotId, node: NodeName, same: bool }
        about node => match same {
            true => say!("state snapshot {snapshot}: the cluster state on {node} also matches"),
            false => say!("state snapshot {snapshot}: the cluster state on {node} has DIVERGED"),
        };
    SnapshotAborted { snapshot: SnapshotId, why: String }
        about () => say!("state snapshot {snapshot} was aborted: {why}");
    AdminReplacementScheduled { old: String, new: String, epoch: u64 }
        about () => say!("administrator {old} will be replaced by {new} at identity epoch {epoch}");
    /// `epoch`: from which on the old one's token opens nothing.
    AdminReplaced { old: String, new: String, epoch: u64 }
        about () => say!("administrator {old} was replaced by {new}");
    EpochAdvanced { epoch: u64 }
        about () => say!("identity epoch {epoch} started");
    /// A new cluster has taken over what was decided in another.
    RecordsRestored { cluster: String, epoch: u64 }
        about () => say!("cluster state was restored from cluster {cluster} at snapshot epoch {epoch}");
    /// `chain`: of the last record that is gone, so that the next one can still be checked.
    JournalPruned { through: u64, chain: Digest }
        about () => say!("the journal was pruned through entry {through} after an export");
    /// `key`: of its holder, who signs approvals with the other half.
    TokenCreated {
        id: String,
        grants: String,
        #[serde(default, skip_serializing_if = "Option::is_none")] key: Option<Base64>
    } about () => say!("token {id} created: {grants}");
    TokenRotated { id: String }
        about () => say!("token {id} rotated");
    TokenRevoked { id: String }
        about () => say!("token {id} revoked");
    /// Who revoked it was replaced.
    TokenRestored { id: String }
        about () => say!("token {id} reinstated");
    /// The machine met a state that must not be. Plans are paused.
    Alarm { detail: String }
        about () => say!("ALARM: {detail}");
}
