//! Every fact that the cluster's audit journal can record. A fact states what happened, never what
//! should happen.
//!
//! Each entry of the `facts!` macro has the form `Name { fields } about SUBJECT => MESSAGE;`. The
//! subject is the plan and node that the fact concerns, and the message is an optional sentence for
//! operators.
//!
//! Facts are hash-chained in their serialized form, so their stored names must not change. The
//! names therefore differ from the usual terms in places, which the comments below explain.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{
    Generation, MemberId, NodeName, PlanId, ScopeName, SnapshotId,
};
use aegis_updates_model::base::version;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::ca_rotation::Phase;
use aegis_updates_model::fleet::intent::{Evidence, OthersHealthy, PermitKind};
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::{Binary, Kind};
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::releases::distribution::{DiscoveryPolicy, SharingPolicy};
use aegis_updates_model::releases::repository::Versions;
use aegis_updates_model::scopes::RollbackPreference;
use serde::{Deserialize, Serialize};

use super::messages::{
    describe_ca_phase, describe_drain_end, describe_invalidation, describe_loss,
    describe_node_status, describe_plan_purpose, describe_result, describe_schedule,
    describe_scope, describe_step, detail_suffix, gap_suffix, names, status_verb,
};
use super::node_trouble::NodeTrouble;
use crate::restrictions::Restriction;
use crate::snapshots::Signed;

/// The value of `SlotFreed::how` if an operator freed the slot, rather than the host's result.
pub(crate) const RELEASED: &str = "released by an operator";

/// Converts the `about` clause of a fact into its plan and node.
trait Subject<'a> {
    fn plan_and_node(self) -> (Option<PlanId>, Option<&'a NodeName>);
}

impl<'a> Subject<'a> for () {
    fn plan_and_node(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (None, None)
    }
}

impl<'a> Subject<'a> for &'a PlanId {
    fn plan_and_node(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (Some(*self), None)
    }
}

impl<'a> Subject<'a> for &'a NodeName {
    fn plan_and_node(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (None, Some(self))
    }
}

impl<'a> Subject<'a> for (&'a PlanId, &'a NodeName) {
    fn plan_and_node(self) -> (Option<PlanId>, Option<&'a NodeName>) {
        (Some(*self.0), Some(self.1))
    }
}

/// Formats a fact's message as `Some(String)`.
macro_rules! say {
    ($($words:tt)*) => { Some(format!($($words)*)) };
}

/// Generates the `Fact` enum and its `about` and `sentence` methods.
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
            /// Returns the plan and the node that the fact concerns.
            #[allow(unused_variables, reason = "most fields name neither")]
            pub fn about(&self) -> (Option<PlanId>, Option<&NodeName>) {
                match self { $(Self::$name { $($field),* } => $subject.plan_and_node(),)* }
            }

            /// Returns a short description for operators.
            ///
            /// Returns `None` if another fact describes the same event, and for steps that take
            /// only a moment. `status` shows a step that takes longer.
            #[allow(unused_variables, reason = "a message uses only some of the fields")]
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
    /// The cluster was rebuilt from one member after it permanently lost a majority.
    ClusterRecovered { node: NodeName, incarnation: u64 }
        about node => say!("the cluster was recovered from {node} after a majority was permanently lost");
    NodeRemoved { node: NodeName }
        about node => say!("{node} was removed from the cluster");
    /// The node is no longer observe-only.
    NodeArmed { node: NodeName }
        about node => say!("{node} was armed: plans can now update it");
    NodeMarkedDown { node: NodeName, reason: String }
        about node => say!("{node} was marked down: {reason}");
    NodeMarkedUp { node: NodeName }
        about node => say!("{node} is no longer marked down");
    /// The node is failing outside a plan. Only a leader with notification receivers records this.
    NodeFailing { node: NodeName, trouble: NodeTrouble }
        about node => say!("{node} {}", trouble.describe());
    NodeRecovered { node: NodeName }
        about node => say!("{node} is healthy again");
    /// `labels` is the node's complete new set.
    NodeLabelled { node: NodeName, labels: Vec<String> }
        about node => if labels.is_empty() {
say!("all labels were removed from {node}")
} else {
say!("{node} is labelled {}", labels.join(", "))
};
    /// The node's addresses changed.
    NodeMoved { node: NodeName, address: String, peer: String }
        about node => say!("the address of {node} changed to {peer}");
    /// A Raft membership change started.
    MembershipOpened { change: String }
        about () => say!("membership change started: {change}");
    /// The membership change ended. `done` is false if it was aborted.
    MembershipClosed { done: bool }
        about () => (!done).then(|| "membership change aborted".to_owned());
    MembershipChanged { voters: Vec<MemberId>, members: Vec<MemberId> }
        about () => say!("membership changed: {} of {} members are voters", voters.len(), members.len());
    SettingsChanged {
        url_allow: Vec<String>,
        release_source: Option<String>,
        voters_max: usize,
        #[serde(default)] approvals: usize,
        #[serde(default)] snapshot_every: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")] snapshot_approvals: Option<usize>
    } about () => say!("cluster settings were changed");
    /// `root` is the digest of the pinned root.
    RepositoryTrusted { url: String, product: String, root: Digest }
        about () => say!("repository {url} is now trusted; releases must be signed by it");
    /// The cluster stored new metadata of the trusted repository.
    MetadataKept { versions: Versions }
        about () => None;
    /// The trusted repository offered this release for the first time.
    ReleaseDeclared { version: String, sha256: Digest }
        about () => say!("release {version} is available");
    ReleaseUploaded { version: String, sha256: Digest }
        about () => say!("release {version} was uploaded");
    BuildersDisagree { version: String, sha256: Digest, builder: String }
        about () => say!("ALARM: {builder} built a different binary from the source of {version}");
    /// The update window for automatic rolls changed. `None` disables them.
    RollsScheduled {
        window: Option<Window>,
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")] cohorts: BTreeSet<String>
    } about () => Some(describe_schedule(window.as_ref(), cohorts));
    DiscoveryPolicyPublished { policy: DiscoveryPolicy }
        about () => Some(policy.describe());
    SharingPolicyPublished { policy: SharingPolicy }
        about () => Some(policy.describe());
    Quarantined { version: String, sha256: Digest, why: String }
        about () => say!("release {version} was quarantined: {why}");
    QuarantineLifted { version: String, sha256: Digest }
        about () => say!("release {version} was removed from quarantine");
    /// The wall time went back to undo a forward jump.
    ClockCorrected { from_wall_ms: u64, to_wall_ms: u64 }
        about () => say!(
            "the cluster's clock was set {} by {} to follow its hosts; whatever had expired stays expired",
            if to_wall_ms > from_wall_ms { "forward" } else { "back" },
            format_duration(from_wall_ms.abs_diff(*to_wall_ms))
        );
    /// An operator temporarily stopped all rolls.
    RollsHeld { reason: String, until_wall_ms: u64 }
        about () => say!("rolls were put on hold: {reason}");
    /// `of` lists the holders whose holds were released.
    HoldReleased { of: Vec<String> }
        about () => say!("the hold by {} was released", of.join(" and "));
    /// A scope was created or changed.
    ScopeKept {
        scope: ScopeName,
        nodes: BTreeSet<NodeName>,
        approvers: BTreeSet<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")] rollback: Option<RollbackPreference>
    } about () => Some(describe_scope(scope, nodes, approvers, *rollback));
    ScopeDropped { scope: ScopeName }
        about () => say!("scope {scope} was removed");
    /// Follows the fact of the change that removed the restriction.
    RestrictionLifted { restriction: Restriction }
        about () => say!("a restriction was removed: {restriction}");
    VersionRaised { from: version::Cluster, to: version::Cluster }
        about () => say!("the cluster version was permanently raised to {to}");
    /// A CA rotation entered `phase`. `None` means that it is complete and no member trusts the old
    /// CA.
    AuthorityReplaced { authority: Digest, phase: Option<Phase> }
        about () => say!("{}", describe_ca_phase(*phase));
    /// `node` is the leader's node, or `None` before the cluster is formed.
    TermOpened { leader: MemberId, node: Option<NodeName>, idle_ms: Option<u64> }
        about () => match node {
            Some(node) => say!("{node} became the leader{}", gap_suffix(*idle_ms)),
            None => say!("member {leader} became the leader{}", gap_suffix(*idle_ms)),
        };
    HandoffFailed { target: Option<MemberId>, reason: String, tries: u32 }
        about () => say!("leadership transfer failed: {reason}");

    /// `version` is set for an update. Stored format 1 did not record `kind`.
    PlanCreated {
        plan: PlanId,
        kind: Option<Kind>,
        #[serde(default, skip_serializing_if = "Option::is_none")] version: Option<String>
    } about plan => match kind {
        Some(kind) => say!("plan {plan} created {}", describe_plan_purpose(*kind, version.as_deref())),
        None => say!("plan {plan} created"),
    };
    /// Includes the signed `statement`, the key and the signature, so that the approval can be
    /// verified later.
    PlanApproved { plan: PlanId, by: String, statement: String, key: Base64, signature: Base64 }
        about plan => say!("{by} approved plan {plan}");
    PlanStatus { plan: PlanId, from: String, to: String, detail: Option<String> }
        about plan => say!("plan {plan} {}{}", status_verb(from, to), detail_suffix(detail));
    PlanCancelling { plan: PlanId }
        about plan => say!("plan {plan} is being cancelled");
    /// `changes` has entries such as `verify 2m → 10m`. `other_file` is set if the binary changed,
    /// which makes the editor the plan's author.
    PlanEdited {
        plan: PlanId,
        changes: Vec<String>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")] other_file: bool
    } about plan => say!("plan {plan} was edited: {}", changes.join(", "));
    /// An operator overrode a safety check, or withdrew the override.
    GateOverridden { plan: PlanId, gate: Gate, #[serde(default)] withdrawn: bool }
        about plan => if *withdrawn {
say!("plan {plan}: the override of check `{gate}` was withdrawn")
} else {
say!("plan {plan}: check `{gate}` was overridden")
};
    /// A node was permitted to restart on an irreversible release.
    NoReturn { plan: PlanId, node: NodeName }
        about (plan, node) => say!("plan {plan} passed its point of no return on {node}");
    RestoreOrdered { plan: PlanId, node: NodeName, backup: String }
        about (plan, node) => say!("plan {plan}: {node} will be restored from database backup {backup}");
    QuorumLost { plan: PlanId, cause: String }
        about plan => say!("plan {plan}: quorum was lost: {cause}");

    /// Before its update, a host reported what it runs and the binary that a rollback would
    /// restore.
    Preflight { plan: PlanId, node: NodeName, running: Database, rollback_target: Binary }
        about (plan, node) => None;
    /// `first` is set if this grant gave the node its slot. `evidence` and `others` are the health
    /// samples that it was based on.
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
    /// The leader gave a host the short lease that it needs for one disruptive step.
    Permitted { node: NodeName, generation: Generation, kind: PermitKind, attempt: u64 }
        about node => None;
    StepEntered { plan: PlanId, node: NodeName, generation: Generation, step: Step }
        about (plan, node) => describe_step(node, *step);
    /// A host reported the result of its work.
    Answered {
        plan: PlanId,
        node: NodeName,
        generation: Generation,
        answer: String,
        detail: Option<String>,
        database: Database
    } about (plan, node) => describe_result(node, answer, detail, database);
    /// The node no longer counts against `max_unavailable`.
    SlotFreed { node: NodeName, how: String }
        about node => (how == RELEASED).then(|| format!("the slot of {node} was released"));
    NodeStatus {
        plan: PlanId,
        node: NodeName,
        from: String,
        to: String,
        class: Option<Class>,
        detail: Option<String>
    } about (plan, node) => describe_node_status(node, to, detail);
    /// The node's host became unreachable. `class` is the consequence for the plan.
    CutOff { plan: PlanId, node: NodeName, class: Class }
        about (plan, node) => say!("{node} is unreachable");
    /// The node's host is reachable again.
    HeardAgain { plan: PlanId, node: NodeName, after_ms: u64 }
        about (plan, node) => say!("{node} is reachable again after {}", format_duration(*after_ms));
    ExternalChange { node: NodeName, detail: String }
        about node => say!("{node} was changed outside aegis-updates: {detail}");
    ActedIsolated { node: NodeName, detail: String }
        about node => say!("{node} reported an unplanned event: {detail}");
    DriftCleared { node: NodeName }
        about node => say!("the external change to {node} was accepted");
    /// The node lost data without an operator's consent.
    DataLost { node: NodeName, loss: LostData }
        about node => Some(describe_loss(node, loss));
    LossAcknowledged { node: NodeName, losses: Vec<LostData> }
        about node => say!("the loss of data on {node} was acknowledged");
    /// An operator changed the drain to end in `after_ms`, where 0 means now.
    Undrained { plan: PlanId, node: NodeName, #[serde(default)] after_ms: u64 }
        about (plan, node) => Some(describe_drain_end(node, *after_ms));

    /// An empty `keys` means all keys.
    CacheInvalidated { keys: Vec<String>, epoch: u64 }
        about () => Some(describe_invalidation(keys, *epoch));
    SnapshotProposed { snapshot: SnapshotId, epoch: u64, digest: Option<Digest>, #[serde(default)] proposer: String }
        about () => None;
    /// `backup` is the name that the database gave the backup.
    DatabaseBackedUp { snapshot: SnapshotId, node: NodeName, backup: String }
        about node => say!("state snapshot {snapshot}: {node} created database backup {backup}");
    /// `digest` covers the operator-managed state. `signatures` are from a majority of the voters,
    /// over the `snapshots::statement` of these fields.
    SnapshotCompleted {
        snapshot: SnapshotId,
        epoch: u64,
        digest: Digest,
        members: Vec<NodeName>,
        #[serde(default)] cluster: String,
        #[serde(default)] signatures: BTreeMap<NodeName, Signed>
    } about () => say!("state snapshot {snapshot} completed: the cluster state matches on {}", names(members));
    /// Recorded for a member whose state differs, or that responded after the snapshot completed.
    SnapshotCompared { snapshot: SnapshotId, node: NodeName, same: bool }
        about node => if *same {
say!("state snapshot {snapshot}: the cluster state on {node} also matches")
} else {
say!("state snapshot {snapshot}: the cluster state on {node} has DIVERGED")
};
    SnapshotAborted { snapshot: SnapshotId, why: String }
        about () => say!("state snapshot {snapshot} was aborted: {why}");
    AdminReplacementScheduled { old: String, new: String, epoch: u64 }
        about () => say!("administrator {old} will be replaced by {new} at identity epoch {epoch}");
    /// The old administrator's token is invalid from identity epoch `epoch` on.
    AdminReplaced { old: String, new: String, epoch: u64 }
        about () => say!("administrator {old} was replaced by {new}");
    EpochAdvanced { epoch: u64 }
        about () => say!("identity epoch {epoch} started");
    /// A new cluster was restored from another cluster's state backup.
    RecordsRestored { cluster: String, epoch: u64 }
        about () => say!("cluster state was restored from cluster {cluster} at snapshot epoch {epoch}");
    /// `chain` is the hash of the last removed record, so that the next record can still be
    /// verified.
    JournalPruned { through: u64, chain: Digest }
        about () => say!("the journal was pruned through entry {through} after an export");
    /// `key` is the public key with which the holder's approvals are verified.
    TokenCreated {
        id: String,
        grants: String,
        #[serde(default, skip_serializing_if = "Option::is_none")] key: Option<Base64>
    } about () => say!("token {id} created: {grants}");
    TokenRotated { id: String }
        about () => say!("token {id} rotated");
    TokenRevoked { id: String }
        about () => say!("token {id} revoked");
    /// The revocation was undone because the administrator who made it was replaced.
    TokenRestored { id: String }
        about () => say!("token {id} reinstated");
    /// The state machine reached a state that should be impossible, and paused the active plans.
    Alarm { detail: String }
        about () => say!("ALARM: {detail}");
}
