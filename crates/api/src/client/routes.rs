//! The client's typed methods, one for each route of the API.
//!
//! A row reads `method(path parameters) -> Response = sender("path" + query, body; option)`, and
//! the method takes its arguments in that order. The sender is the function of `Client` that
//! decides the HTTP method, the read consistency and the idempotency key. A route has a second row
//! only if callers send it in two ways.

use std::fmt::Display;
use std::path::Path;

use reqwest::Response;

use super::{Client, Error, JournalQuery, LogQuery, PlanQuery, UploadQuery};
use crate::WriteOutcome;
use crate::cache::{CachedValue, Invalidate, PutCacheValue, encode_key};
use crate::cluster::{
    Cluster, HoldRequest, Holds, MemberAddressRequest, Members, ReleaseHoldRequest, ReplaceCa,
    ReplaceMemberRequest, SettingsRequest, TransferLeaderRequest,
};
use crate::epochs::{Advance, Epochs, ReplaceAdmin};
use crate::journal::{Journal, JournalCursor, JournalVerification, PruneJournal};
use crate::nodes::{
    DataCopies, DatabaseLog, LabelNode, NodeResponse, Nodes, ReleaseSlot, Undrain, Versions,
};
use crate::plans::{
    Approvals, Approve, CreatePlan, Drain, DryRunResponse, EditPlan, Execute, Explanation,
    PlanNodes, PlanResponse, PlanWriteResponse, Plans, Preview, Restorable, RestoreRequest, Resume,
    Revisions, RollBack,
};
use crate::policies::{
    DiscoveryPolicy, Evaluate, PolicyResponse, SetActivationPolicy, SharingPolicy,
};
use crate::records::{Records, Restore};
use crate::releases::{
    Activation, Artifact, ImportMetadata, Quarantine, ReleaseResponse, Releases, Roots,
    TrustRepository,
};
use crate::scopes::{
    EditScopeRequest, Partitions, PutScopeRequest, ScopeResponse, Scopes, SelectNodes,
};
use crate::snapshots::{ProposeSnapshot, Snapshots, StateSnapshotResponse};
use crate::summary::Summary;
use crate::tokens::{CreateJoinToken, CreateToken, TokenMade, TokenTtl, Tokens, Whoami};

/// The route that one of the client's methods calls.
#[cfg(feature = "testing")]
#[derive(Debug)]
#[non_exhaustive]
pub struct Route {
    pub method: &'static str,
    pub path: &'static str,
    /// The name of the JSON body's type. Empty if the method takes no JSON body.
    pub body: &'static str,
    /// The name of the returned type.
    pub response: &'static str,
}

/// Expands to the HTTP method that a sender uses.
#[rustfmt::skip]
macro_rules! http_method {
    (get) => { "GET" };
    (get_linearizable) => { "GET" };
    (get_plain) => { "GET" };
    (open) => { "GET" };
    (open_events) => { "GET" };
    (post) => { "POST" };
    (post_keyed) => { "POST" };
    (post_empty) => { "POST" };
    (post_empty_keyed) => { "POST" };
    (preview) => { "POST" };
    (put) => { "PUT" };
    (send_file) => { "PUT" };
    (patch) => { "PATCH" };
    (delete) => { "DELETE" };
}

macro_rules! routes {
    ($(
        $(#[$doc:meta])*
        $name:ident($($segment:ident $(as $encode:ident)?),*) -> $response:ident = $sender:ident(
            $path:literal
            $(+ $query:ident: $query_type:ident)?
            $(, $body:ident: $body_type:ident)?
            $(; $option:ident: $option_type:ty)?
        );
    )*) => {
        /// The route of each typed method. A test compares this list with the server's routes.
        #[cfg(feature = "testing")]
        pub const ROUTES: &[Route] = &[$(Route {
            method: http_method!($sender),
            path: $path,
            body: concat!("" $(, stringify!($body_type))?),
            response: stringify!($response),
        }),*];

        impl Client {$(
            $(#[$doc])*
            #[doc = concat!("Calls `", http_method!($sender), " ", $path, "`.")]
            pub async fn $name(
                &self,
                $($segment: &(impl Display + ?Sized),)*
                $($query: &$query_type,)?
                $($body: &$body_type,)?
                $($option: $option_type,)?
            ) -> Result<$response, Error> {
                $($(let $segment = $encode(&$segment.to_string());)?)*
                let path = format!($path $(, $segment = $segment)*);
                $(let path = format!("{}{}", path, $query.encode());)?
                self.$sender(&path $(, $body)? $(, $option)?).await
            }
        )*}
    };
}

routes! {
    versions() -> Versions = get("/version");
    create_plan() -> PlanWriteResponse = post("/plan", body: CreatePlan);
    execute_plan() -> PlanWriteResponse =
        post_keyed("/execute", body: Execute; key: Option<String>);
    plan_status(id) -> PlanResponse = get("/status/{id}");
    /// Like `plan_status`, but never reads local state.
    plan_status_linearizable(id) -> PlanResponse = get_linearizable("/status/{id}");
    history() -> Plans = get("/history" + query: PlanQuery);

    preview_plan() -> Preview = preview("/plans/preview", body: CreatePlan);
    simulate_plan() -> DryRunResponse = preview("/plans/simulate", body: CreatePlan);
    plans() -> Plans = get("/plans" + query: PlanQuery);
    plan(id) -> PlanResponse = get("/plans/{id}");
    explain_plan(id) -> Explanation = get("/plans/{id}/explain");
    plan_nodes(id) -> PlanNodes = get("/plans/{id}/nodes");

    plan_approvals(id) -> Approvals = get("/plans/{id}/approvals");
    approve_plan(id) -> PlanWriteResponse = post("/plans/{id}/approvals", body: Approve);
    pause_plan(id) -> PlanWriteResponse = post_empty("/plans/{id}/pause");
    override_check(id, gate) -> PlanWriteResponse = post_empty("/plans/{id}/overrides/{gate}");
    remove_override(id, gate) -> PlanWriteResponse = delete("/plans/{id}/overrides/{gate}");
    resume_plan(id) -> PlanWriteResponse = post("/plans/{id}/resume", body: Resume);
    /// Resumes a plan without choosing a direction, under its own idempotency key.
    resume_plan_keyed(id) -> PlanWriteResponse =
        post_empty_keyed("/plans/{id}/resume"; key: Option<String>);
    cancel_plan(id) -> PlanWriteResponse = post_empty("/plans/{id}/cancel");
    /// Like `cancel_plan`, under its own idempotency key.
    cancel_plan_keyed(id) -> PlanWriteResponse =
        post_empty_keyed("/plans/{id}/cancel"; key: Option<String>);
    roll_back_plan(id) -> PlanWriteResponse = post("/plans/{id}/rollback", body: RollBack);
    /// Like `roll_back_plan`, under its own idempotency key.
    roll_back_plan_keyed(id) -> PlanWriteResponse =
        post_keyed("/plans/{id}/rollback", body: RollBack; key: Option<String>);
    restorable_backups(id) -> Restorable = get("/plans/{id}/restore");
    restore_backups(id) -> PlanWriteResponse = post("/plans/{id}/restore", body: RestoreRequest);
    retry_node(id, node) -> PlanWriteResponse = post_empty("/plans/{id}/nodes/{node}/retry");
    skip_node(id, node) -> PlanWriteResponse = post_empty("/plans/{id}/nodes/{node}/skip");

    edit_plan(id) -> PlanWriteResponse = patch("/plans/{id}", body: EditPlan);
    plan_revisions(id) -> Revisions = get("/plans/{id}/revisions");

    drain_node(node) -> PlanWriteResponse = post("/nodes/{node}/drain", body: Drain);
    continue_plan(id) -> PlanWriteResponse = post_empty("/plans/{id}/continue");
    supersede_plan(id) -> PlanWriteResponse = post("/plans/{id}/supersede", body: CreatePlan);
    cut_over_scope(scope) -> PlanWriteResponse = post("/scopes/{scope}/cutovers", body: CreatePlan);

    plan_events(id) -> Response = open_events("/plans/{id}/events"; after: Option<JournalCursor>);
    journal_events() -> Response = open_events("/journal/events"; after: Option<JournalCursor>);
    cache_events() -> Response = open_events("/cache/events"; after: Option<JournalCursor>);

    nodes() -> Nodes = get("/nodes");
    /// Like `nodes`, but never reads local state.
    nodes_linearizable() -> Nodes = get_linearizable("/nodes");
    node(node) -> NodeResponse = get("/nodes/{node}");
    /// Like `node`, but never reads local state.
    node_linearizable(node) -> NodeResponse = get_linearizable("/nodes/{node}");
    node_logs(node) -> DatabaseLog = get_plain("/nodes/{node}/logs" + query: LogQuery);
    data_copies(node) -> DataCopies = get_plain("/nodes/{node}/copies");
    delete_data_copy(node, copy) -> WriteOutcome = delete("/nodes/{node}/copies/{copy}");
    acknowledge_loss(node) -> WriteOutcome = post_empty("/nodes/{node}/acknowledge-loss");
    arm_node(node) -> WriteOutcome = post_empty("/nodes/{node}/arm");
    label_node(node) -> WriteOutcome = post("/nodes/{node}/labels", body: LabelNode);
    accept_drift(node) -> WriteOutcome = post_empty("/nodes/{node}/clear");
    undrain_node_after(node) -> PlanWriteResponse = post("/nodes/{node}/undrain", body: Undrain);
    /// Returns a drained node to service immediately.
    undrain_node(node) -> PlanWriteResponse = post_empty("/nodes/{node}/undrain");
    release_slot(node) -> WriteOutcome = post("/nodes/{node}/release-slot", body: ReleaseSlot);
    mark_down(node) -> WriteOutcome = post_empty("/nodes/{node}/mark-down");
    mark_up(node) -> WriteOutcome = post_empty("/nodes/{node}/mark-up");

    summary() -> Summary = get("/summary");
    cluster() -> Cluster = get("/cluster");
    transfer_leader() -> WriteOutcome = post("/cluster/leader", body: TransferLeaderRequest);
    change_settings() -> WriteOutcome = post("/cluster/settings", body: SettingsRequest);
    replace_ca() -> WriteOutcome = post("/cluster/ca", body: ReplaceCa);

    members() -> Members = get("/cluster/members");
    replace_member() -> WriteOutcome = post("/cluster/replacements", body: ReplaceMemberRequest);
    remove_member(node) -> WriteOutcome = delete("/cluster/members/{node}");
    set_member_address(node) -> WriteOutcome =
        post("/cluster/members/{node}/address", body: MemberAddressRequest);
    promote_member(node) -> WriteOutcome = post_empty("/cluster/members/{node}/promote");
    demote_member(node) -> WriteOutcome = post_empty("/cluster/members/{node}/demote");

    holds() -> Holds = get("/holds");
    place_hold() -> WriteOutcome = post("/holds", body: HoldRequest);
    release_holds() -> WriteOutcome = post("/holds/release", body: ReleaseHoldRequest);
    release_hold_of(hold as encode_bytes) -> WriteOutcome = delete("/holds/{hold}");

    journal() -> Journal = get_plain("/journal" + query: JournalQuery);
    prune_journal() -> WriteOutcome = post("/journal/prune", body: PruneJournal);

    export_journal() -> Response = open("/journal/export");
    verify_journal() -> JournalVerification = get("/journal/verify");

    releases() -> Releases = get("/releases");
    release(release) -> ReleaseResponse = get("/releases/{release}");
    roots() -> Roots = get("/roots");
    trust_repository() -> WriteOutcome = post("/roots", body: TrustRepository);
    import_metadata() -> WriteOutcome = post("/releases", body: ImportMetadata);

    upload_artifact(sha256) -> Artifact =
        send_file("/artifacts/{sha256}" + query: UploadQuery; file: &Path);
    download_artifact(sha256) -> Response = open("/artifacts/{sha256}");

    quarantined_releases() -> Quarantine = get("/quarantine");
    quarantine_release(release) -> WriteOutcome = post_empty("/quarantine/{release}");
    unquarantine_release(release) -> WriteOutcome = delete("/quarantine/{release}");

    policies() -> PolicyResponse = get("/policies/activation/cluster");
    set_activation_policy() -> WriteOutcome =
        put("/policies/activation/cluster", body: SetActivationPolicy);
    set_discovery_policy() -> WriteOutcome =
        put("/policies/discovery/cluster", body: DiscoveryPolicy);
    set_sharing_policy() -> WriteOutcome = put("/policies/sharing/cluster", body: SharingPolicy);
    evaluate_activation() -> Activation = preview("/policies/evaluate", body: Evaluate);

    scopes() -> Scopes = get("/scopes");
    scope(scope) -> ScopeResponse = get("/scopes/{scope}");
    put_scope(scope) -> WriteOutcome = put("/scopes/{scope}", body: PutScopeRequest);
    edit_scope(scope) -> WriteOutcome = post("/scopes/{scope}/nodes", body: EditScopeRequest);
    remove_scope(scope) -> WriteOutcome = delete("/scopes/{scope}");
    scope_partitions(scope) -> Partitions = get("/scopes/{scope}/partitions");
    selection_status() -> ScopeResponse = preview("/cluster/scope-status", body: SelectNodes);

    snapshots() -> Snapshots = get("/snapshots");
    propose_snapshot() -> StateSnapshotResponse = post("/snapshots", body: ProposeSnapshot);
    open_snapshots() -> Snapshots = get("/snapshots/status");
    snapshot(snapshot) -> StateSnapshotResponse = get("/snapshots/{snapshot}");
    abort_snapshot(snapshot) -> WriteOutcome = delete("/snapshots/{snapshot}");

    records() -> Records = get_linearizable("/records");
    restore_records() -> WriteOutcome = post("/records", body: Restore);

    epochs() -> Epochs = get_linearizable("/epochs");
    advance_identity_epoch() -> WriteOutcome = post("/epochs/identity", body: Advance);
    replace_admin() -> WriteOutcome = post("/admins/replacements", body: ReplaceAdmin);

    cached_value(key as encode_key) -> CachedValue = get_linearizable("/cache/{key}");
    put_cached_value(key as encode_key) -> WriteOutcome = put("/cache/{key}", body: PutCacheValue);
    invalidate_cache() -> WriteOutcome = post("/cache/invalidations", body: Invalidate);

    tokens() -> Tokens = get("/tokens");
    create_token() -> TokenMade = post("/tokens", body: CreateToken);
    rotate_token(token) -> TokenMade = post("/tokens/{token}/rotate", body: TokenTtl);
    revoke_token(token) -> WriteOutcome = delete("/tokens/{token}");
    create_join_token() -> TokenMade = post("/cluster/join-tokens", body: CreateJoinToken);
    whoami() -> Whoami = get_plain("/whoami");
}

/// Percent-encodes every byte, because an operator's name can contain any character.
fn encode_bytes(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect()
}
