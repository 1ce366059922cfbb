//! Validates a request to create a plan and converts it to a `Spec`. Plan creation, preview and dry
//! runs all use it.

use std::collections::BTreeSet;

use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::CreatePlan;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::validation::check_request;
use aegis_updates_cluster::state_machine::{approvals, breaking_changes, no_return};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::base::limits::{HARD_FORK_UNREACHABLE_AFTER, NODES_MAX};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::version::is_newer;
use aegis_updates_model::plans::{balancer_waits, spec as plans};
use aegis_updates_model::releases::repository::Metadata;

use super::resolve_release::release;
use super::strategy::strategy;
use crate::http::call::{Call, check_duration_range, duration, parse_node_names};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;

/// The longest drain. A node that is out for longer should be removed from the cluster instead.
pub(crate) const DRAIN_MAX: Millis = Millis::seconds(7 * 24 * 3_600);

/// A validated request to create a plan.
pub(crate) struct ValidatedPlan {
    pub spec: Spec,
    /// The repository metadata that hosts need to verify the release. Set only if it is newer than
    /// the copy in the cluster state.
    pub metadata: Option<Metadata>,
    /// Where the release's URL and digest came from.
    pub selected_by: Option<super::resolve_release::Selection>,
}

/// Validates the request, and resolves its release, nodes and strategy.
pub(crate) async fn validate(call: &Call, body: CreatePlan) -> Result<ValidatedPlan, Problem> {
    let (release, metadata, selected_by) = match body.kind {
        plans::Kind::Update => {
            let resolved = release(call, &body).await?;
            (
                Some(resolved.release),
                resolved.metadata,
                Some(resolved.selected_by),
            )
        }
        plans::Kind::Restart | plans::Kind::Drain => {
            check_no_release(&body)?;
            (None, None, None)
        }
        plans::Kind::Rollback => {
            let message =
                "a rollback cannot be created with this route; use POST /plans/{id}/rollback";
            return Err(Kind::MalformedBody.problem(message));
        }
    };
    let drain = drain(&body)?;
    // A rehearsal is a trial run of the binary on a copy of the data.
    let mut data = data_policy(&body.accept_loss, body.skip_rehearsal)?;
    data.rehearse_only = body.rehearse_only;
    data.restore_copy.clone_from(&body.restore_copy);
    if body.rehearse_only && (body.skip_rehearsal || drain.is_some()) {
        return Err(Kind::MalformedBody
            .problem("`rehearse_only` requires an update or a restart, and cannot be combined with `skip_rehearsal`"));
    }
    let nodes = select_nodes(call, &body).await?;
    let requested = body.strategy.clone().unwrap_or_default();
    let has_own_wait = requested.get("unreachable_after").is_some();
    let mut strategy = match body.strategy {
        Some(strategy_json) => strategy(call, strategy_json).await?,
        None => Strategy::default(),
    };
    if release.is_none() && strategy.hard_fork {
        let message = "`hard_fork` is only valid for an update";
        return Err(Kind::MalformedBody.problem(message));
    }
    let state = call.read().await?.state;
    // Check this early, so that a preview fails before the operator is asked to confirm.
    if release.is_some() {
        approvals::check_creator(&state, &call.principal, nodes.as_ref())?;
    }
    // The release itself can require a hard fork, which stops every node before starting any.
    strategy.hard_fork |= release
        .as_ref()
        .is_some_and(|release| release.hard_fork || was_hard_fork(&state, release));
    if strategy.hard_fork && !has_own_wait {
        strategy.unreachable_after = HARD_FORK_UNREACHABLE_AFTER;
    }
    let mut spec = Spec {
        kept_waits: balancer_waits::kept(&requested["deadlines"], &strategy.deadlines),
        drain_ms: drain.map(|drain| drain.0),
        release,
        nodes,
        strategy,
        data,
    };
    spec.check_restore()
        .map_err(|why| Kind::MalformedBody.problem(why.to_string()))?;
    // The update is also irreversible if it repeats an earlier plan's data conversion on more nodes.
    if let Some(release) = &mut spec.release {
        release.irreversible |= no_return::is_inherited(&state, release, spec.nodes.as_ref());
    }
    check_breaking_changes(&state, metadata.as_ref(), &spec)?;
    Ok(ValidatedPlan {
        spec,
        metadata,
        selected_by,
    })
}

/// Applies the rule for breaking changes. Unlike the state machine, this also covers `newer`
/// metadata that is not stored yet.
fn check_breaking_changes(
    state: &State,
    newer: Option<&Metadata>,
    spec: &Spec,
) -> Result<(), Refusal> {
    let (Some(release), Some(stored)) = (&spec.release, state.repositories.get(&())) else {
        return Ok(());
    };
    let mut repository = stored.clone();
    if let Some(newer) = newer {
        repository.metadata = newer.clone();
    }
    let (nodes, strategy) = (spec.nodes.as_ref(), spec.strategy.clone().normalized());
    breaking_changes::check(state, &repository, release, nodes, &strategy).map_err(|refusal| {
        // Do not advise downtime for a roll that would be rejected anyway.
        match check_request(state, Some(release), nodes, &strategy) {
            Ok(()) | Err(Refusal::BreakingChange { .. }) => refusal,
            Err(other) => other,
        }
    })
}

/// Returns whether an earlier plan rolled this release as a hard fork, and every node still has to
/// cross that fork. This is the case after the plan was rolled back.
fn was_hard_fork(state: &State, release: &Release) -> bool {
    let is_same_fork = |plan: &Plan| {
        let has_release = plan
            .release
            .as_ref()
            .is_some_and(|other| other.sha256 == release.sha256);
        has_release && plan.strategy.hard_fork && plan.executed_wall_ms.is_some()
    };
    let mut running = state
        .nodes
        .values()
        .filter_map(|node| node.database.version.as_deref());
    state.plans.values().any(is_same_fork)
        && running.all(|running| is_newer(&release.version, running))
}

/// Builds the plan's data policy: which kinds of data loss the operator accepts, and whether to
/// skip the rehearsal.
pub(crate) fn data_policy(
    accept_loss: &[String],
    skip_rehearsal: bool,
) -> Result<DataPolicy, Problem> {
    DataPolicy::new(accept_loss, skip_rehearsal)
        .map_err(|why| Kind::MalformedBody.problem(why.to_string()))
}

/// Returns the duration of a drain, or `None` for other kinds of plan. A drain must have exactly
/// one node, because several would have to wait for each other.
fn drain(body: &CreatePlan) -> Result<Option<Millis>, Problem> {
    let malformed = |message: &str| Err(Kind::MalformedBody.problem(message));
    match (body.kind, body.ttl.as_deref()) {
        (plans::Kind::Drain, Some(ttl)) => {
            if body.nodes.as_ref().is_none_or(|nodes| nodes.len() != 1) {
                return malformed("a drain requires exactly one node in `nodes`");
            }
            check_duration_range(duration(ttl)?, DRAIN_MAX).map(Some)
        }
        (plans::Kind::Drain, None) => malformed("`ttl` is required for a drain"),
        (_, Some(_)) => malformed("`ttl` is only valid for a drain"),
        (_, None) => Ok(None),
    }
}

/// Rejects release fields in a restart or drain. Ignoring them would let the caller think that the
/// release is being rolled.
fn check_no_release(body: &CreatePlan) -> Result<(), Problem> {
    let has_release_fields = body.version.is_some()
        || body.binary_url.is_some()
        || body.sha256.is_some()
        || body.archive_sha256.is_some();
    if has_release_fields || body.back_up_data || body.irreversible {
        let message = "`version`, `binary_url`, `sha256`, `back_up_data` and `irreversible` are only valid for an update";
        Err(Kind::MalformedBody.problem(message))
    } else {
        Ok(())
    }
}

/// Resolves the request's `scope`, `nodes` and `labels` to node names. `None` means all nodes.
async fn select_nodes(
    call: &Call,
    body: &CreatePlan,
) -> Result<Option<BTreeSet<NodeName>>, Problem> {
    let selected_nodes = match (&body.scope, &body.nodes) {
        (Some(scope), _) => Some(scope_nodes(&call.read().await?.state, scope)?),
        (None, Some(nodes)) => Some(listed_nodes(&call.read().await?.state, nodes)?),
        (None, None) => None,
    };
    if body.labels.is_empty() {
        return Ok(selected_nodes);
    }
    // Keep only the nodes that have every requested label.
    let state = call.read().await?.state;
    let (mut labelled, selects_all_nodes) = (BTreeSet::new(), selected_nodes.is_none());
    for name in selected_nodes.unwrap_or_else(|| state.nodes.keys().cloned().collect()) {
        let node_labels = state.node(&name)?.labels();
        if body.labels.iter().all(|label| node_labels.contains(label)) {
            labelled.insert(name);
        }
    }
    if labelled.is_empty() {
        let labels: Vec<String> = body.labels.iter().map(ToString::to_string).collect();
        let among = if selects_all_nodes {
            ""
        } else {
            " among the selected nodes"
        };
        let labels = format!("{}{among}", format_names(&labels));
        return Err(Refusal::NoneLabelled { labels }.into());
    }
    Ok(Some(labelled))
}

fn scope_nodes(state: &State, scope: &ScopeName) -> Result<BTreeSet<NodeName>, Problem> {
    let stored_scope = state.scopes.get(scope);
    let unknown = || Refusal::UnknownScope {
        scope: scope.clone(),
    };
    let mut nodes = stored_scope.ok_or_else(unknown)?.nodes.clone();
    nodes.retain(|name| state.nodes.contains_key(name));
    if nodes.is_empty() {
        let remedy = format!(
            "every node of this scope was removed; run `aegis-updates scope add-node {scope} NODE`"
        );
        return Err(Problem::from(Refusal::EmptyNodes).help(remedy));
    }
    Ok(nodes)
}

fn listed_nodes(state: &State, nodes: &[NodeRef]) -> Result<BTreeSet<NodeName>, Problem> {
    let known = Vec::from_iter(
        state
            .nodes
            .values()
            .map(|it| (it.name.as_str(), it.address.as_str())),
    );
    let mut names = Vec::new();
    for node in nodes {
        names.push(match node {
            NodeRef::Name(name) => name.clone(),
            // Such a list is rejected below, and would be slow to match.
            NodeRef::Described(_) if nodes.len() > NODES_MAX => String::new(),
            NodeRef::Described(node) => node
                .find(&known)
                .map_err(|why| Kind::AmbiguousNode.problem(why.to_string()))?,
        });
    }
    parse_node_names(&names)
}
