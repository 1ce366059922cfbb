//! The reasons why a command can be rejected.
//!
//! Each entry of `refusals!` declares a message, fields, a stable code, a `Kind`, an `Audience` and
//! a remedy. The macro does not compile if one is missing.
//!
//! In the messages, a roll is a rolling update, and a check (`Gate`) is a safety check. A grant
//! lets a plan disrupt a node and gives it a slot, one unit of `max_unavailable`. A permit is a
//! host's lease for one disruptive step. An intent is a node's desired state, and its generation is
//! its version.
//!
//! Variant names and codes are sent between members and to clients, so some keep older terms:
//! `Live` means active, `Heard` reachable, `Maker` creator and `TookBack` rolled back.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId, ScopeName, SnapshotId};
use aegis_updates_model::base::version;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::releases::breaking_changes::{BreakingChange, MissingFlags};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The category of a refusal, which determines its HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Malformed,
    Forbidden,
    NotFound,
    Conflict,
    Precondition,
    /// Temporarily blocked. A retry is expected to succeed shortly.
    Locked,
    Unprocessable,
    TooMany,
    Unavailable,
    Internal,
}

/// The party that normally receives a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// An operator or program that sent a request.
    Client,
    /// Another member, such as a reporting or joining host.
    Member,
    /// The leader, whose proposal was made stale by an earlier entry.
    Leader,
}

/// Declares `Refusal`. Each entry is `#[error(message)] Name { fields } = code, Kind, Audience,
/// remedy;`.
macro_rules! refusals {
    ($($(#[$meta:meta])* $name:ident $({ $($field:ident: $type:ty),* })?
        = $code:literal, $kind:ident, $met_by:ident, $remedy:literal;)*) => {
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
        #[serde(rename_all = "snake_case")]
        pub enum Refusal {
            $($(#[$meta])* $name $({ $($field: $type),* })?,)*
        }

        impl Refusal {
            /// The code, kind, field names and remedy template of every refusal.
            pub const CODES: &[(&str, Kind, &[&str], &str)] =
                &[$(($code, Kind::$kind, &[$($(stringify!($field)),*)?], $remedy),)*];

            /// Returns the stable snake_case code, which is also the error code in HTTP responses.
            pub const fn code(&self) -> &'static str {
                match self { $(Self::$name { .. } => $code,)* }
            }

            pub const fn kind(&self) -> Kind {
                match self { $(Self::$name { .. } => Kind::$kind,)* }
            }

            /// Returns the party that normally receives this refusal.
            pub const fn met_by(&self) -> Audience {
                match self { $(Self::$name { .. } => Audience::$met_by,)* }
            }

            /// Returns advice on what to do next.
            #[allow(unused_variables, reason = "few remedies mention a field")]
            pub fn remedy(&self) -> String {
                match self { $(Self::$name $({ $($field),* })? => format_args!($remedy).to_string(),)* }
            }
        }
    };
}

refusals! {
    #[error("plan {plan} not found")]
    UnknownPlan { plan: PlanId } = "unknown_plan", NotFound, Client,
        "run `aegis-updates plan list` to list the plans, or `aegis-updates journal list --plan {plan}` to look up an old one";
    #[error("node `{node}` not found in this cluster")]
    UnknownNode { node: String } = "unknown_node", NotFound, Client,
        "run `aegis-updates node list` to list the nodes";
    #[error("the node list is empty")]
    EmptyNodes = "empty_nodes", Unprocessable, Client,
        "name at least one node, or omit `nodes` to select all nodes";
    #[error("node {node} is not part of plan {plan}")]
    NotInPlan { plan: PlanId, node: NodeName } = "not_in_plan", NotFound, Client,
        "run `aegis-updates plan show {plan}` to list its nodes";
    #[error("{url} is not allowed: {why}")]
    UrlNotAllowed { url: String, why: String, allowed: Vec<String> } = "url_not_allowed", Unprocessable, Client,
        "serve the release from an allowed URL, or add its origin to the allowlist; `cluster set --url-allow` replaces the whole list";
    #[error("{asked} is older than {running}, which {node} is running")]
    Downgrade { node: NodeName, running: String, asked: String } = "downgrade", Unprocessable, Client,
        "to downgrade, add --allow-downgrade";
    #[error("{asked} requires {from} or newer, but {node} is running {running}")]
    TooFar { node: NodeName, running: String, asked: String, from: String } = "too_far", Unprocessable, Client,
        "run `aegis-updates roll {from}` first";
    #[error("rolling {node} from {} to {asked} crosses a breaking change: {}", .running.as_deref().unwrap_or("an unknown version"), format_list(.changes))]
    BreakingChange { node: NodeName, running: Option<String>, asked: String, changes: Vec<BreakingChange>, flags: MissingFlags } = "breaking_change", Unprocessable, Client,
        "repeat the command with {flags}; to undo an update, run `aegis-updates rollback` instead";
    #[error("node {node} is part of active plan {plan}")]
    NodeBusy { node: NodeName, plan: PlanId } = "node_busy", Unprocessable, Client,
        "wait for the plan to end, or run `aegis-updates plan cancel {plan}`";
    #[error("the plan would put quorum at risk: {detail}")]
    QuorumUnsafe { detail: String } = "quorum_unsafe", Unprocessable, Client,
        "use `--max-unavailable auto` to update as many nodes at once as is safe";
    #[error("update window {window} is too short: one node takes about {takes}")]
    WindowTooShort { window: String, takes: String } = "window_too_short", Unprocessable, Client,
        "use a longer --window or a shorter --soak";
    #[error("check `{gate}` cannot be overridden because it protects availability")]
    GateNeeded { gate: Gate } = "gate_needed", Unprocessable, Client,
        "run `aegis-updates explain` to see why the check blocks the plan";
    #[error("no other database could serve requests while a node is down")]
    NoSecondNode = "no_second_node", Unprocessable, Client,
        "if downtime is acceptable, add --allow-downtime";
    #[error("these nodes are observe-only (not armed): {}", format_list(.nodes))]
    NotArmed { nodes: Vec<NodeName> } = "not_armed", Conflict, Client,
        "run `aegis-updates node arm NODE` for each, so that plans can update them";
    #[error("the installed binary on {node} differs from the running one: {detail}")]
    Drift { node: NodeName, detail: String } = "drift", Unprocessable, Client,
        "to start the installed binary, run `aegis-updates roll VERSION --file FILE --allow-drift` with its version and path; to restore the running one, run `aegis-updates restart --nodes {node} --allow-drift`; to roll another release, add --allow-drift";
    #[error("plan {plan} is still active")]
    PlanLive { plan: PlanId } = "plan_live", Conflict, Client,
        "run `aegis-updates status` to see its progress and how to end it";
    #[error("plan {plan} is {status} and cannot {event}")]
    WrongStatus { plan: PlanId, status: String, event: String } = "wrong_status", Conflict, Client,
        "run `aegis-updates plan show {plan}` to see its status and the available actions";
    #[error("node {node} is {status} and cannot {event}")]
    WrongNodeStatus { node: NodeName, status: String, event: String } = "wrong_node_status", Unprocessable, Client,
        "run `aegis-updates plan show PLAN` to see the status of each node";
    #[error("the cluster is not ready: {}", format_list(.blocked))]
    NotReady { blocked: Vec<BlockedGate> } = "cluster_not_ready", Conflict, Client,
        "resolve the checks that block the plan, then try again";
    #[error("plan {plan} does not have the required approvals (needs {needed}, has {}{})", format_approvers(.by), format_missing(.missing))]
    NotApproved { plan: PlanId, needed: usize, by: Vec<String>, missing: Vec<String> } = "not_approved", Conflict, Client,
        "ask an approver to run `aegis-updates plan approve {plan} --key FILE --token-file FILE`";
    /// An unidentified user on a host could be an approver, and later approve their own plan.
    #[error("updates require approval, so the plan's creator must authenticate with a token")]
    MakerUnknown = "maker_unknown", Unprocessable, Member,
        "pass `--token-file FILE`; to create a token, run `aegis-updates token create --role operator`";
    #[error("not enough approvers have a key (required: {needed}, found: {found})")]
    TooFewApprovers { needed: usize, found: usize } = "too_few_approvers", Unprocessable, Client,
        "first run `aegis-updates token create --role approver --key FILE.pub` for each approver";
    #[error("invalid approval: {why}")]
    NotAnApprover { why: String } = "not_an_approver", Forbidden, Client,
        "use a token from `aegis-updates token create --role approver --key FILE.pub`, and sign with the matching private key";
    #[error("plan {plan} is at revision {current}, not {given}")]
    RevisionMismatch { plan: PlanId, current: u64, given: u64 } = "revision_mismatch", Precondition, Client,
        "review the plan with `aegis-updates plan show {plan}`, then retry with its current revision";
    #[error("plan {plan} has already started: you can edit its URL, but not its SHA-256 digest")]
    BegunWithOtherFile { plan: PlanId, version: String } = "begun_with_other_file", Conflict, Client,
        "to roll a different file, run `aegis-updates roll {version} --url URL --sha256 DIGEST --instead`";
    #[error("plan {plan} does not fetch a release, so it has no URL or digest to edit")]
    NothingFetched { plan: PlanId } = "nothing_fetched", Unprocessable, Client,
        "edit only its timeouts";
    #[error("no node matches the labels {labels}")]
    NoneLabelled { labels: String } = "none_labelled", Unprocessable, Client,
        "run `aegis-updates node label` to list the labels of every node";
    #[error("a node can have at most {limit} labels")]
    TooManyLabels { limit: usize } = "too_many_labels", Unprocessable, Client,
        "remove a label with `aegis-updates node label NODE KEY-`";
    #[error("token `{id}` cannot be rotated because it is revoked or is a join token")]
    NotRotated { id: String } = "not_rotated", Unprocessable, Client,
        "create a new token with `aegis-updates token create --role ROLE`";
    #[error("token `{id}` belongs to an administrator or approver, so another token cannot take it over")]
    TokenOfAnother { id: String } = "token_of_another", Forbidden, Client,
        "run the same command on a cluster host, without a token";
    #[error("too many pending plans (the limit is {limit})")]
    TooManyPending { limit: usize } = "too_many_pending", Unprocessable, Client,
        "execute or cancel a pending plan; `aegis-updates plan list` lists them";
    #[error("quorum was lost during plan {plan}, so resuming it requires a direction")]
    DirectionNeeded { plan: PlanId } = "direction_needed", Unprocessable, Client,
        "run `aegis-updates plan resume {plan} --forward` or `aegis-updates plan resume {plan} --rollback`";
    #[error("nothing to roll back: no node of plan {plan} is running its release")]
    NothingToRollBack { plan: PlanId } = "nothing_to_roll_back", Unprocessable, Client,
        "no action is needed";
    #[error("plan {plan} is itself the rollback of {update}")]
    TookBack { plan: PlanId, update: PlanId } = "took_back", Unprocessable, Client,
        "to roll forward again, run `aegis-updates roll VERSION`";
    #[error("plan {plan} is past its point of no return: the previous release can no longer read the data")]
    PastNoReturn { plan: PlanId } = "past_no_return", Conflict, Client,
        "roll a newer release with `aegis-updates roll VERSION --irreversible --instead`; or, if the plan used --snapshot, run `aegis-updates rollback {plan} --restore`";
    #[error("the database backups of plan {plan} are out of date because plan {later} rolled the same release again")]
    RolledAgain { plan: PlanId, later: PlanId } = "rolled_again", Conflict, Client,
        "run `aegis-updates rollback {later} --restore`";
    #[error("{node} has no database backup for plan {plan}: only a roll with --snapshot makes one")]
    NoBackup { plan: PlanId, node: NodeName } = "no_backup", Unprocessable, Client,
        "to roll back and keep the current data, run `aegis-updates rollback {plan}`; if the release is irreversible, roll a newer one instead";
    #[error("an irreversible release cannot be rolled as a hard fork: if it failed, no node could roll back and serve requests")]
    WayBackNeeded = "way_back_needed", Unprocessable, Client,
        "roll it with --back-up-data and without --irreversible";
    // `settle` stores its own text for this refusal, not this message.
    #[error("plan {plan} can no longer start: it was created in identity epoch {made}, and the cluster is now in epoch {now}, after a change of members, administrators or trust, or `epoch advance`")]
    EpochFenced { plan: PlanId, made: u64, now: u64 } = "epoch_fenced", Conflict, Client,
        "run `aegis-updates plan cancel {plan}`, then create a new plan";
    #[error("the cluster's nodes or their binaries have changed since the preview")]
    PreviewOutdated = "preview_outdated", Precondition, Client,
        "run the command again to get a new preview";
    #[error("the host of {node} is reachable and can release the slot itself")]
    HostHeard { node: NodeName } = "host_heard", Unprocessable, Client,
        "wait for the host to release the slot, which it does when the node is healthy";
    #[error("the daemon on {node} has reported within the last 15 seconds")]
    HostUp { node: NodeName } = "host_up", Conflict, Client,
        "if the host has just failed, try again shortly; for maintenance on a running host, run `aegis-updates node drain {node} --reason TEXT`";
    #[error("the host of {node} holds a permit and has not reported the result")]
    PermitOpen { node: NodeName } = "permit_open", Unprocessable, Client,
        "if you have verified that the host is powered off, run `aegis-updates node release-slot {node} --host-is-off --reason TEXT`";
    #[error("node {node} is not drained")]
    NotDrained { node: NodeName } = "not_drained", Conflict, Client,
        "no action is needed; run `aegis-updates status` to see the state of each node";
    #[error("node {node} does not hold a slot")]
    NoSlot { node: NodeName } = "no_slot", Unprocessable, Client,
        "no action is needed";
    #[error("idempotency key `{key}` was already used for a different request")]
    KeyReused { key: String } = "idempotency_key_reused", Unprocessable, Client,
        "use a new key for each distinct request";
    #[error("too many stored idempotency keys (the limit is {limit})")]
    RequestTableFull { limit: usize } = "request_table_full", TooMany, Client,
        "retry in ten minutes, or without a key";
    #[error("token `{id}` already exists")]
    TokenExists { id: String } = "token_exists", Unprocessable, Client,
        "choose a different ID, or revoke the existing token";
    #[error("token `{id}` not found")]
    UnknownToken { id: String } = "unknown_token", NotFound, Client,
        "run `aegis-updates token list` to list the tokens";
    #[error("too many tokens (the limit is {limit})")]
    TooManyTokens { limit: usize } = "too_many_tokens", Unprocessable, Client,
        "revoke unused tokens with `aegis-updates token revoke ID`";
    #[error("the reason is longer than {limit} characters")]
    ReasonTooLong { limit: usize } = "reason_too_long", Malformed, Client,
        "shorten the reason";
    #[error("a membership change is in progress")]
    MembershipChanging = "membership_changing", Unprocessable, Client,
        "try again in a moment; only one membership change can run at a time";
    #[error("node {node} is in progress in a plan, and its host is reachable")]
    SlotHeld { node: NodeName } = "slot_held", Unprocessable, Client,
        "try again when {node} is finished; run `aegis-updates status` to see its progress";
    #[error("the cluster would lose quorum: {detail}")]
    WouldLoseQuorum { detail: String } = "would_lose_quorum", Unprocessable, Client,
        "first bring the unreachable members back, or remove those that are permanently lost";
    #[error("the cluster already has the maximum of {limit} voters")]
    VotersFull { limit: usize } = "voters_full", Unprocessable, Client,
        "first run `aegis-updates cluster demote NODE` for a voter; plans also update learners";
    #[error("the backup has cluster version {asked}, but this cluster has version {current}")]
    ClusterVersion { asked: version::Cluster, current: version::Cluster } = "cluster_version", Conflict, Client,
        "restore it with the aegis-updates that wrote it, or with a newer one";
    #[error("the cluster has no trusted release repository")]
    NoRepository = "no_repository", Conflict, Client,
        "run `aegis-updates release trust ROOT --at URL`, and add `--copy PATH` if the cluster cannot reach the server; without a repository, roll releases manually with --url";
    #[error("the repository metadata is too large: {size} bytes (the limit is {limit})")]
    MetadataTooLarge { size: usize, limit: usize } = "metadata_too_large", Unprocessable, Client,
        "remove old releases from the repository";
    #[error("this build of {version} is quarantined: {why}")]
    Quarantined { version: String, why: String } = "quarantined", Unprocessable, Client,
        "if the cause is fixed, run `aegis-updates release unquarantine {version} --reason TEXT` and try again";
    #[error("release {version} cannot be rolled: {why}")]
    Revoked { version: String, why: String } = "revoked", Unprocessable, Client,
        "roll a different release; `aegis-updates release list` lists them";
    #[error("no release with digest {sha256} is quarantined")]
    NotQuarantined { sha256: Digest } = "not_quarantined", NotFound, Client,
        "run `aegis-updates release list` to list the releases";
    #[error("changes are blocked while state snapshot {snapshot} is in progress")]
    WriterFenced { snapshot: SnapshotId } = "writer_fenced", Locked, Client,
        "try again in a moment; a state snapshot blocks changes for at most 10 seconds";
    #[error("state snapshot {snapshot} not found")]
    UnknownSnapshot { snapshot: SnapshotId } = "unknown_snapshot", NotFound, Client,
        "run `aegis-updates snapshot list` to list the state snapshots";
    #[error("the export does not match this cluster's journal")]
    NotExported = "not_exported", Unprocessable, Client,
        "run `aegis-updates journal export` again, and prune with the new export";
    #[error("this cluster already has its own plans, state snapshots or releases")]
    NotNew = "not_new", Conflict, Client,
        "restore into a new cluster, right after you run `aegis-updates cluster init` and start its daemon";
    #[error("invalid cluster-state backup: {why}")]
    NoRecords { why: String } = "no_records", Unprocessable, Client,
        "use a file written by `aegis-updates cluster backup`";
    #[error("`{id}` is not a valid administrator token")]
    NoAdmin { id: String } = "no_admin", Unprocessable, Client,
        "run `aegis-updates token list` to find the administrators";
    #[error("not enough approvers signed the replacement of {old} with {new} (needs {needed}); valid signatures: {}", if .by.is_empty() { "none".to_owned() } else { format_list(.by) })]
    TooFewSignatures { old: String, new: String, needed: usize, by: Vec<String> } = "too_few_signatures", Forbidden, Client,
        "ask each approver to run `aegis-updates admin sign {old} --with {new} --key FILE`, with the same --at-epoch if you use one; then pass each output with --signature";
    #[error("rolls are on hold by other operators: {}", format_list(.by))]
    HeldByOthers { by: Vec<String> } = "held_by_others", Conflict, Client,
        "ask them to release their holds, or run `aegis-updates cluster release-hold --of NAME` (or --all)";
    #[error("scope {scope} not found")]
    UnknownScope { scope: ScopeName } = "unknown_scope", NotFound, Client,
        "run `aegis-updates scope list` to list the scopes";
    #[error("`{id}` is not a token with an approval key")]
    NoApproverToken { id: String } = "no_approver_token", Unprocessable, Client,
        "run `aegis-updates token create --id NEW_ID --role approver --key FILE.pub` with an ID that `aegis-updates token list` does not show, and name that ID in --approvers";
    #[error("snapshot epoch {epoch} must be later than {newest}, which already has a state snapshot")]
    OldEpoch { epoch: u64, newest: u64 } = "old_epoch", Unprocessable, Client,
        "omit --epoch to use the next snapshot epoch";
    #[error("too few voters are reachable for a state snapshot ({reachable} of the {needed} needed); no recent report from {}", format_list(.unreachable))]
    SnapshotVotersUnreachable { needed: usize, reachable: usize, unreachable: Vec<NodeName> } = "snapshot_voters_unreachable", Conflict, Client,
        "try again when those daemons are reachable, or have an administrator require only a majority with `aegis-updates cluster set --snapshot-approvals 0`";
    #[error("the number of approvals for a state snapshot must be between {majority} (a majority) and {voters} (all voters), not {asked}")]
    SnapshotApprovalsOutOfRange { asked: usize, majority: usize, voters: usize } = "snapshot_approvals_out_of_range", Unprocessable, Client,
        "choose a number in that range, or 0 to always require a majority";
    #[error("too many pending state snapshots (the limit is {limit})")]
    TooManySnapshots { limit: usize } = "too_many_snapshots", Unprocessable, Client,
        "list them with `aegis-updates snapshot list`, and abort one with `aegis-updates snapshot abort ID`";
    #[error("failed to rotate the cluster's CA: {why}")]
    CaNotReplaced { why: String } = "ca_not_replaced", Unprocessable, Client,
        "fix the cause and try again; the current CA remains in use";

    #[error("the cluster has not been initialized")]
    NotFormed = "not_formed", Conflict, Member,
        "run `aegis-updates cluster init` on one host; if you just did, try again in a moment";
    #[error("the cluster is already initialized")]
    AlreadyFormed = "already_formed", Conflict, Member,
        "join it with a token from `aegis-updates cluster join-token`";
    #[error("the join token is unknown, already used, expired or revoked")]
    BadJoinToken = "bad_join_token", Forbidden, Member,
        "create a new one with `aegis-updates cluster join-token`";
    #[error("a node named {node} is already a member")]
    NameTaken { node: NodeName } = "name_taken", Conflict, Member,
        "choose a different name; if this host was reinstalled, first run `aegis-updates cluster remove {node}` on another member";
    #[error("address {address} is already advertised by node {node}")]
    AddressTaken { node: NodeName, address: String } = "address_taken", Conflict, Member,
        "set database.address_advertised or listen.members_advertised to an address of this host";
    #[error("the cluster already has the maximum of {limit} nodes")]
    TooManyNodes { limit: usize } = "too_many_nodes", Unprocessable, Member,
        "remove unused nodes with `aegis-updates cluster remove NODE`";
    #[error("stale generation: node {node} is at generation {newest}")]
    StaleGeneration { node: NodeName, newest: String } = "stale_generation", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("stale report: a newer report from {node} is already recorded")]
    StaleReport { node: NodeName } = "stale_report", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("only the host of {node} can report for that node")]
    ForeignReport { node: NodeName } = "foreign_report", Forbidden, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("{node} already reported a result for this generation and cannot get another permit")]
    PermitAnswered { node: NodeName } = "permit_answered", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("{node} has no drain permit for this generation")]
    PermitOutOfOrder { node: NodeName } = "permit_out_of_order", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("this permit attempt by {node} is already in the Raft log")]
    PermitRepeated { node: NodeName } = "permit_repeated", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("plan {plan} is not currently running in this direction")]
    PlanNotInProgress { plan: PlanId } = "plan_not_in_progress", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("{node} is waiting for {behind}: every node must stop before the first one starts")]
    NotInStep { node: NodeName, behind: NodeName } = "not_in_step", Conflict, Member,
        "no action is needed; the host retries automatically";
    #[error("the grant for {node} was issued by a previous leader")]
    GrantOfOldTerm { node: NodeName } = "grant_of_old_term", Conflict, Member,
        "no action is needed; the host continues from its latest intent";
    #[error("the grant for {node} has expired")]
    GrantTooOld { node: NodeName } = "grant_too_old", Conflict, Member,
        "no action is needed; the host continues from its latest intent";

    #[error("the first entry of the leader's term has not been applied yet")]
    TermNotOpen = "term_not_open", Unavailable, Leader,
        "try again in a second; a new leader is taking over";
    #[error("the leader's term is already open")]
    TermAlreadyOpen = "term_already_open", Unavailable, Leader,
        "try again in a second; a new leader is taking over";
    #[error("only the leader of the current term can propose this command")]
    NotTheLeader = "not_the_leader", Unavailable, Leader,
        "try again in a second; a new leader is taking over";
    #[error("token {id} was revoked while the request was in flight")]
    TokenRevoked { id: String } = "token_revoked", Forbidden, Leader,
        "use another token";
    #[error("the decision was based on stale cluster state: {detail}")]
    StaleDecision { detail: String } = "stale_decision", Conflict, Leader,
        "no action is needed; the leader retries automatically";
    #[error("a check blocks the plan: {blocked}")]
    GateShut { blocked: BlockedGate } = "gate_shut", Conflict, Leader,
        "no action is needed; the leader retries automatically";
    #[error("no membership change is in progress")]
    MembershipNotOpen = "membership_not_open", Conflict, Leader,
        "start the change again";
    #[error("internal error: the cluster state is inconsistent: {detail}")]
    Internal { detail: String } = "internal", Internal, Leader,
        "active plans are paused; report this bug and include the output of `aegis-updates journal list`";
}

fn format_list(items: &[impl ToString]) -> String {
    let items: Vec<String> = items.iter().map(ToString::to_string).collect();
    items.join("; ")
}

/// Formats the scope approvers whose approval is still missing.
fn format_missing(names: &[String]) -> String {
    if names.is_empty() {
        String::new()
    } else {
        format!("; missing: {}", names.join(", "))
    }
}

fn format_approvers(names: &[String]) -> String {
    if names.is_empty() {
        "none".to_owned()
    } else {
        format!("{} from {}", names.len(), names.join(", "))
    }
}
