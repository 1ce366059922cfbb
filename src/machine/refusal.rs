//! Why a command was refused. One row a refusal: its sentence, its fields, its code, what kind of answer it is, who
//! meets it, and what helps. A refusal without one of them does not compile.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::base::digest::Digest;
use crate::base::ids::{NodeName, PlanId, SnapshotId};
use crate::base::version;
use crate::plans::gates::{BlockedGate, Gate};

/// What kind of answer a refusal is. The faces have a status for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Malformed,
    Forbidden,
    NotFound,
    Conflict,
    Precondition,
    /// It would be taken a moment later.
    Locked,
    Unprocessable,
    TooMany,
    Unavailable,
    Internal,
}

/// Who meets a refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetBy {
    /// A person or program, with a request.
    Client,
    /// Another member: a host, a joiner.
    Member,
    /// The leader, with a proposal that was overtaken by what was committed before it.
    Leader,
}

/// A member that cannot be at a cluster version, as far as the leader knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("{node} {}", known(.supports))]
pub struct Unfit {
    pub node: NodeName,
    /// `None`: its daemon was not heard lately.
    pub supports: Option<version::Supported>,
}

macro_rules! refusals {
    ($($(#[$meta:meta])* $name:ident $({ $($field:ident: $type:ty),* })?
        = $code:literal, $kind:ident, $met_by:ident, $remedy:literal;)*) => {
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Error)]
        #[serde(rename_all = "snake_case")]
        pub enum Refusal {
            $($(#[$meta])* $name $({ $($field: $type),* })?,)*
        }

        impl Refusal {
            /// The code, kind and field names of every refusal.
            pub const CODES: &[(&str, Kind, &[&str])] = &[$(($code, Kind::$kind, &[$($(stringify!($field)),*)?]),)*];

            /// Stable, snake_case; also the code of the HTTP answer.
            pub const fn code(&self) -> &'static str {
                match self { $(Self::$name { .. } => $code,)* }
            }

            pub const fn kind(&self) -> Kind {
                match self { $(Self::$name { .. } => Kind::$kind,)* }
            }

            pub const fn met_by(&self) -> MetBy {
                match self { $(Self::$name { .. } => MetBy::$met_by,)* }
            }

            /// What whoever met it can do.
            #[allow(unused_variables, reason = "few of them say a field")]
            pub fn remedy(&self) -> String {
                match self { $(Self::$name $({ $($field),* })? => format_args!($remedy).to_string(),)* }
            }
        }
    };
}

refusals! {
    #[error("there is no plan {plan}")]
    UnknownPlan { plan: PlanId } = "unknown_plan", NotFound, Client,
        "`aegis-updates plan list` shows the plans, `aegis-updates journal list --plan {plan}` one of long ago";
    #[error("there is no node `{node}` in this cluster")]
    UnknownNode { node: String } = "unknown_node", NotFound, Client,
        "`aegis-updates node list` shows the nodes";
    #[error("the list of nodes is empty; leave it out to mean all nodes")]
    EmptyNodes = "empty_nodes", Unprocessable, Client,
        "leave `nodes` out to mean all nodes";
    #[error("node {node} is not part of plan {plan}")]
    NotInPlan { plan: PlanId, node: NodeName } = "not_in_plan", NotFound, Client,
        "`aegis-updates plan show {plan}` lists its nodes";
    #[error("{url} is not allowed: {why}")]
    UrlNotAllowed { url: String, why: String, allowed: Vec<String> } = "url_not_allowed", Unprocessable, Client,
        "serve the binary from an allowed origin; `aegis-updates cluster set --url-allow` names all that are allowed";
    #[error("{asked} is older than {running}, which runs on {node}")]
    Downgrade { node: NodeName, running: String, asked: String } = "downgrade", Unprocessable, Client,
        "if the older version is meant, add --allow-downgrade";
    #[error("{asked} can be put in place of {from} and newer, and {node} runs {running}")]
    TooFar { node: NodeName, running: String, asked: String, from: String } = "too_far", Unprocessable, Client,
        "`aegis-updates roll {from}` first";
    #[error("node {node} is in plan {plan}, which is live")]
    NodeBusy { node: NodeName, plan: PlanId } = "node_busy", Unprocessable, Client,
        "wait for that plan, or cancel it";
    #[error("this plan could not keep quorum: {detail}")]
    QuorumUnsafe { detail: String } = "quorum_unsafe", Unprocessable, Client,
        "`--max-unavailable auto` takes as many at once as is safe";
    #[error("{window} is too short: one node takes about {takes}")]
    WindowTooShort { window: String, takes: String } = "window_too_short", Unprocessable, Client,
        "give longer hours, or a shorter --soak";
    #[error("`{gate}` cannot be overridden: it keeps the cluster serving")]
    GateNeeded { gate: Gate } = "gate_needed", Unprocessable, Client,
        "`aegis-updates explain` says what would open it";
    #[error("no second database could serve while a node is down")]
    NoSecondNode = "no_second_node", Unprocessable, Client,
        "if the database may be down for a while, add --allow-downtime";
    #[error("adopted, and only watched until now: {}", listed(.nodes))]
    NotArmed { nodes: Vec<NodeName> } = "not_armed", Conflict, Client,
        "`aegis-updates node arm NODE …` lets plans act on them";
    #[error("on {node} the installed file is not the running one: {detail}")]
    Drift { node: NodeName, detail: String } = "drift", Unprocessable, Client,
        "`aegis-updates restart --nodes {node} --allow-drift` puts back the file that runs; `aegis-updates node accept {node}` lets the installed one run; --allow-drift replaces it with the release";
    #[error("plan {plan} has not ended")]
    PlanLive { plan: PlanId } = "plan_live", Conflict, Client,
        "`aegis-updates status` says what it does, and how to end it";
    #[error("plan {plan} is {status}, and cannot {event}")]
    WrongStatus { plan: PlanId, status: String, event: String } = "wrong_status", Conflict, Client,
        "`aegis-updates plan show {plan}` tells its status and what can be done next";
    #[error("node {node} is {status}, and cannot {event}")]
    WrongNodeStatus { node: NodeName, status: String, event: String } = "wrong_node_status", Unprocessable, Client,
        "`aegis-updates plan show` tells the status of each node";
    #[error("the cluster is not ready: {}", listed(.blocked))]
    NotReady { blocked: Vec<BlockedGate> } = "cluster_not_ready", Conflict, Client,
        "make every gate in details green, then execute again";
    #[error("plan {plan} needs {needed} approvals, and has {}{}", of_whom(.by), besides(.missing))]
    NotApproved { plan: PlanId, needed: usize, by: Vec<String>, missing: Vec<String> } = "not_approved", Conflict, Client,
        "somebody else types `aegis-updates plan approve {plan} --key FILE --token-file FILE`";
    /// Whoever is on a host may be one of those who approve it later.
    #[error("others must approve an update, and nobody knows who makes this one")]
    MakerUnknown = "maker_unknown", Unprocessable, Member,
        "say who you are, with `--token-file FILE`: a token by `aegis-updates token create --role operator`";
    #[error("{needed} people could not approve an update: {found} have a key")]
    TooFewApprovers { needed: usize, found: usize } = "too_few_approvers", Unprocessable, Client,
        "first make a token for each: `aegis-updates token create --role approver --key FILE.pub`";
    #[error("this is no approval: {why}")]
    NotAnApprover { why: String } = "not_an_approver", Forbidden, Client,
        "an approver has a token by `aegis-updates token create --role approver --key FILE.pub`, and signs with that FILE";
    #[error("plan {plan} is at revision {current}, not {given}")]
    RevisionMismatch { plan: PlanId, current: u64, given: u64 } = "revision_mismatch", Precondition, Client,
        "look at the plan again and repeat with its revision";
    #[error("plan {plan} has begun: its URL can still be edited, its SHA-256 cannot")]
    BegunWithOtherFile { plan: PlanId, version: String } = "begun_with_other_file", Conflict, Client,
        "`aegis-updates plan supersede {plan} {version} --url URL --sha256 DIGEST` rolls the other file";
    #[error("plan {plan} fetches no release")]
    NothingFetched { plan: PlanId } = "nothing_fetched", Unprocessable, Client,
        "edit only its times";
    #[error("no node is labelled {labels}")]
    NoneLabelled { labels: String } = "none_labelled", Unprocessable, Client,
        "`aegis-updates node label` shows the labels of every node";
    #[error("a node has at most {limit} labels")]
    TooManyLabels { limit: usize } = "too_many_labels", Unprocessable, Client,
        "take one away, as in `aegis-updates node label NODE KEY-`";
    #[error("token `{id}` was revoked, or is for a joiner")]
    NotRotated { id: String } = "not_rotated", Unprocessable, Client,
        "`aegis-updates token create` makes another";
    #[error("`{id}` is an administrator's or approver's token, and no other token may take it over")]
    TokenOfAnother { id: String } = "token_of_another", Forbidden, Client,
        "type the same on a host of the cluster, without a token";
    #[error("{limit} plans wait already")]
    TooManyPending { limit: usize } = "too_many_pending", Unprocessable, Client,
        "execute or cancel a pending plan";
    #[error("quorum was lost in plan {plan}; say which way it should go on")]
    DirectionNeeded { plan: PlanId } = "direction_needed", Unprocessable, Client,
        "resume with `--forward` or `--rollback`";
    #[error("no node of plan {plan} runs its release")]
    NothingToRollBack { plan: PlanId } = "nothing_to_roll_back", Unprocessable, Client,
        "nothing is to be done";
    #[error("plan {plan} took {update} back")]
    TookBack { plan: PlanId, update: PlanId } = "took_back", Unprocessable, Client,
        "to go forward again: `aegis-updates roll VERSION`";
    #[error("plan {plan} is past its point of no return: the release before cannot read the data any more")]
    PastNoReturn { plan: PlanId } = "past_no_return", Conflict, Client,
        "roll a newer release: `aegis-updates roll VERSION --irreversible --instead`; or, if it was rolled with --snapshot: `aegis-updates rollback {plan} --restore`";
    #[error("plan {later} brought the release of {plan} again: the backups of {plan} are out of date")]
    RolledAgain { plan: PlanId, later: PlanId } = "rolled_again", Conflict, Client,
        "`aegis-updates rollback {later} --restore`";
    #[error("the database of {node} made no backup for plan {plan}: only `roll --snapshot` has it make one")]
    NoBackup { plan: PlanId, node: NodeName } = "no_backup", Unprocessable, Client,
        "to go back with the data as they are: `aegis-updates rollback {plan}`; from an irreversible release only a newer one leads on";
    #[error("this release is irreversible, and a hard fork that fails must go back: else nobody would serve")]
    WayBackNeeded = "way_back_needed", Unprocessable, Client,
        "roll it with --back-up-data, and without --irreversible";
    #[error("plan {plan} cannot begin any more: it was made in epoch {made}, and a change of members, administrators or trust, or `epoch advance`, has begun epoch {now}")]
    EpochFenced { plan: PlanId, made: u64, now: u64 } = "epoch_fenced", Conflict, Client,
        "`aegis-updates plan cancel {plan}`, then roll it anew";
    #[error("the cluster's nodes, or what they run, have changed since the preview")]
    PreviewOutdated = "preview_outdated", Precondition, Client,
        "look at a new preview: `roll` shows one when it is typed again";
    #[error("the host of {node} was heard a moment ago and can answer itself")]
    HostHeard { node: NodeName } = "host_heard", Unprocessable, Client,
        "wait for the host's own answer; it frees the slot when the node is well";
    #[error("the host of {node} began to act and has not answered")]
    PermitOpen { node: NodeName } = "permit_open", Unprocessable, Client,
        "if that host is off for certain: `aegis-updates node release-slot {node} --host-is-off --reason WHY`";
    #[error("node {node} is not drained")]
    NotDrained { node: NodeName } = "not_drained", Conflict, Client,
        "nothing is to be done; `aegis-updates status` shows how the nodes are";
    #[error("node {node} holds no slot")]
    NoSlot { node: NodeName } = "no_slot", Unprocessable, Client,
        "nothing is to be done";
    #[error("the idempotency key `{key}` was used with another request")]
    KeyReused { key: String } = "idempotency_key_reused", Unprocessable, Client,
        "use a new key for another request";
    #[error("{limit} idempotency keys are kept already")]
    RequestTableFull { limit: usize } = "request_table_full", TooMany, Client,
        "send without a key, or wait: keys are kept for 24 hours";
    #[error("a token `{id}` exists")]
    TokenExists { id: String } = "token_exists", Unprocessable, Client,
        "choose another id, or revoke that one";
    #[error("there is no token `{id}`")]
    UnknownToken { id: String } = "unknown_token", NotFound, Client,
        "`aegis-updates token list` shows the tokens";
    #[error("{limit} tokens exist already")]
    TooManyTokens { limit: usize } = "too_many_tokens", Unprocessable, Client,
        "revoke tokens that nobody uses";
    #[error("a reason has at most {limit} characters")]
    ReasonTooLong { limit: usize } = "reason_too_long", Malformed, Client,
        "shorten the reason";
    #[error("a membership change is in progress")]
    MembershipChanging = "membership_changing", Unprocessable, Client,
        "wait a moment; one change is made at a time";
    #[error("node {node} is in hand and its host answers")]
    SlotHeld { node: NodeName } = "slot_held", Unprocessable, Client,
        "repeat this when {node} is finished; `aegis-updates status` says what that waits for";
    #[error("the cluster would lose its quorum: {detail}")]
    WouldLoseQuorum { detail: String } = "would_lose_quorum", Unprocessable, Client,
        "bring other members back first, or remove those that are lost for good";
    #[error("the cluster has its {limit} voters")]
    VotersFull { limit: usize } = "voters_full", Unprocessable, Client,
        "demote a voter first; learners are updated all the same";
    /// It needs a newer one, or would lower it.
    #[error("this is of cluster version {asked}, and the cluster is at version {current}")]
    ClusterVersion { asked: version::Cluster, current: version::Cluster } = "cluster_version", Conflict, Client,
        "`aegis-updates cluster finalize` raises it, and nothing lowers it";
    #[error("not every member is known to support cluster version {version}: {}", listed(.members))]
    VersionUnsupported { version: version::Cluster, members: Vec<Unfit> } = "version_unsupported", Conflict, Client,
        "start the newer daemon on the members it names";
    #[error("the cluster trusts no release repository")]
    NoRepository = "no_repository", Conflict, Client,
        "`aegis-updates release trust ROOT --at URL` names one, with `--copy COPY` where no web server is reached; without one, releases are rolled only by hand, with `--url`";
    #[error("the repository's metadata has {size} bytes, and {limit} are taken")]
    MetadataTooLarge { size: usize, limit: usize } = "metadata_too_large", Unprocessable, Client,
        "take old releases out of the repository";
    #[error("{version} is not rolled: {why}")]
    Quarantined { version: String, why: String } = "quarantined", Unprocessable, Client,
        "if it may work now: `aegis-updates release unquarantine {version} --reason WHY`, and repeat this";
    #[error("{version} is not rolled: {why}")]
    Revoked { version: String, why: String } = "revoked", Unprocessable, Client,
        "roll another release: `aegis-updates release list`";
    #[error("no release with digest {sha256} is in quarantine")]
    NotQuarantined { sha256: Digest } = "not_quarantined", NotFound, Client,
        "see `aegis-updates release list`";
    #[error("nothing is changed while snapshot {snapshot} is taken")]
    WriterFenced { snapshot: SnapshotId } = "writer_fenced", Locked, Client,
        "try again in a moment; it takes ten seconds at most";
    #[error("there is no snapshot {snapshot}")]
    UnknownSnapshot { snapshot: SnapshotId } = "unknown_snapshot", NotFound, Client,
        "`aegis-updates snapshot list` shows the snapshots";
    #[error("no snapshot proves that all of the journal is in this export")]
    NotExported = "not_exported", Unprocessable, Client,
        "`aegis-updates snapshot propose`, then export the journal anew";
    #[error("this cluster has plans, snapshots or releases of its own already")]
    NotNew = "not_new", Conflict, Client,
        "restore into a new one, as soon as `aegis-updates cluster init` and `serve` have made it";
    #[error("these are no records of a cluster: {why}")]
    NoRecords { why: String } = "no_records", Unprocessable, Client,
        "give the file that `aegis-updates cluster backup` wrote";
    #[error("`{id}` is no administrator's token, or a good one no more")]
    NoAdmin { id: String } = "no_admin", Unprocessable, Client,
        "`aegis-updates token list` shows who is administrator";
    #[error("{needed} approvers must sign that {new} takes the place of {old}; good signatures: {}", if .by.is_empty() { "none".to_owned() } else { listed(.by) })]
    TooFewSignatures { old: String, new: String, needed: usize, by: Vec<String> } = "too_few_signatures", Forbidden, Client,
        "each types `aegis-updates admin sign {old} --with {new} --key FILE`, with the same `--at-epoch` as here if there is one; then `admin replace` takes what that prints";
    #[error("held up by somebody else: {}", listed(.by))]
    HeldByOthers { by: Vec<String> } = "held_by_others", Conflict, Client,
        "ask them, or end it with `aegis-updates cluster release-hold --of NAME` or `--all`";
    #[error("there is no scope {scope}")]
    UnknownScope { scope: NodeName } = "unknown_scope", NotFound, Client,
        "`aegis-updates scope list` shows the scopes";
    #[error("`{id}` is no token with a key, by which somebody could approve")]
    NoApproverToken { id: String } = "no_approver_token", Unprocessable, Client,
        "`aegis-updates token create --id {id} --role approver --key FILE.pub` makes one";
    #[error("epoch {epoch} is not after {newest}, which has a snapshot")]
    OldEpoch { epoch: u64, newest: u64 } = "old_epoch", Unprocessable, Client,
        "leave it out to mean the next";
    #[error("{limit} snapshots wait already")]
    TooManySnapshots { limit: usize } = "too_many_snapshots", Unprocessable, Client,
        "`aegis-updates snapshot list` shows them; `aegis-updates snapshot abort ID` drops one";
    #[error("the cluster's CA is not replaced: {why}")]
    CaNotReplaced { why: String } = "ca_not_replaced", Unprocessable, Client,
        "correct that and repeat it; the CA in force stays";

    #[error("this cluster has not been formed")]
    NotFormed = "not_formed", Conflict, Member,
        "run `aegis-updates cluster init` on one host; just after it, try again in a moment";
    #[error("this cluster has been formed already")]
    AlreadyFormed = "already_formed", Conflict, Member,
        "join it with a token from `aegis-updates cluster join-token`";
    #[error("the join token is unknown, used, expired or revoked")]
    BadJoinToken = "bad_join_token", Forbidden, Member,
        "make a new one with `aegis-updates cluster join-token`";
    #[error("a node named {node} is a member already")]
    NameTaken { node: NodeName } = "name_taken", Conflict, Member,
        "choose another name; or was this host set up anew? First `aegis-updates cluster remove NODE` at another member";
    #[error("{address} is told by node {node} already")]
    AddressTaken { node: NodeName, address: String } = "address_taken", Conflict, Member,
        "set database.address_advertised, or listen.members_advertised, to an address of this host";
    #[error("the cluster has its {limit} nodes")]
    TooManyNodes { limit: usize } = "too_many_nodes", Unprocessable, Member,
        "remove nodes that are gone";
    #[error("node {node} is at generation {newest}")]
    StaleGeneration { node: NodeName, newest: String } = "stale_generation", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("a newer report of {node} was recorded")]
    StaleReport { node: NodeName } = "stale_report", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("only the host of {node} speaks for it")]
    ForeignReport { node: NodeName } = "foreign_report", Forbidden, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("{node} answered this generation; it gets no more permits")]
    PermitAnswered { node: NodeName } = "permit_answered", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("{node} has no drain permit for this generation")]
    PermitOutOfOrder { node: NodeName } = "permit_out_of_order", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("this attempt of {node} is in the log")]
    PermitRepeated { node: NodeName } = "permit_repeated", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("plan {plan} is not going this way now")]
    PlanNotInProgress { plan: PlanId } = "plan_not_in_progress", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("{node} waits for {behind}: all stop before the first one starts")]
    NotInStep { node: NodeName, behind: NodeName } = "not_in_step", Conflict, Member,
        "the host asks again by itself";
    #[error("{node} was granted by an earlier leader")]
    GrantOfOldTerm { node: NodeName } = "grant_of_old_term", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";
    #[error("{node} was granted too long ago")]
    GrantTooOld { node: NodeName } = "grant_too_old", Conflict, Member,
        "the host looks at its newest intent and goes on by itself";

    #[error("the term's opening entry is not applied")]
    TermNotOpen = "term_not_open", Unavailable, Leader,
        "try again in a second; a leader is taking over";
    #[error("the term was opened")]
    TermAlreadyOpen = "term_already_open", Unavailable, Leader,
        "try again in a second; a leader is taking over";
    #[error("only the term's leader proposes this")]
    NotTheLeader = "not_the_leader", Unavailable, Leader,
        "try again in a second; a leader is taking over";
    #[error("the token {id} was revoked while this request was on its way")]
    TokenRevoked { id: String } = "token_revoked", Forbidden, Leader,
        "use another token";
    #[error("decided on older state: {detail}")]
    StaleDecision { detail: String } = "stale_decision", Conflict, Leader,
        "the leader decides anew by itself";
    #[error("a gate is shut: {blocked}")]
    GateShut { blocked: BlockedGate } = "gate_shut", Conflict, Leader,
        "the leader decides anew by itself";
    #[error("no membership change was opened")]
    MembershipNotOpen = "membership_not_open", Conflict, Leader,
        "start the change again";
    #[error("the machine met a state that must not be: {detail}")]
    Internal { detail: String } = "internal", Internal, Leader,
        "plans are paused; report this with the journal around it";
}

fn listed(all: &[impl ToString]) -> String {
    let all: Vec<String> = all.iter().map(ToString::to_string).collect();
    all.join("; ")
}

/// Those whose yes nobody else's stands for.
fn besides(names: &[String]) -> String {
    match names.is_empty() {
        true => String::new(),
        false => format!("; missing: {}", names.join(", ")),
    }
}

fn of_whom(names: &[String]) -> String {
    match names.is_empty() {
        true => "none".to_owned(),
        false => format!("{}: {}", names.len(), names.join(", ")),
    }
}

fn known(supports: &Option<version::Supported>) -> String {
    match supports {
        Some(supports) => format!("supports {supports}"),
        None => "was not heard lately".to_owned(),
    }
}
