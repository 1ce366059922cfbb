//! Routes for the cluster's release policies: how often it looks for releases (discovery), whether
//! members serve them to each other (sharing), and when it rolls them automatically (activation).

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::policies::{
    ActivationPolicy, DiscoveryPolicy, Evaluate, NextRelease, PolicyResponse, SetActivationPolicy,
    SharingPolicy,
};
use aegis_updates_api::releases::{Activation, ActivationReason};
use aegis_updates_cluster::advice::automatic_rolls;
use aegis_updates_cluster::decision::automatic;
use aegis_updates_cluster::policy::Decision;
use aegis_updates_cluster::state_machine::approvals;
use aegis_updates_cluster::state_machine::commands::release::roll_newest;
use aegis_updates_cluster::state_machine::commands::{PublishPolicy, ScheduleRolls};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::NodeName;

use super::releases;
use super::resolve_release::release_version;
use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::routes;

routes! {
    GET "/policies/activation/cluster" Viewer "Get the discovery, sharing and activation policies" show;
    PUT "/policies/activation/cluster" Admin "Set the policy for automatic rolls" set;
    PUT "/policies/discovery/cluster" Admin "Set how often the trusted repository is polled" set_discovery;
    PUT "/policies/sharing/cluster" Admin "Set whether members serve releases to each other" set_sharing;
    POST "/policies/evaluate" Viewer "Check whether a release would be rolled automatically now, and list the reasons if not" evaluate;
}

async fn show(call: Call) -> Result<PolicyResponse, Problem> {
    let state_read = call.read().await?;
    let state = &state_read.state;
    // The table has at most one row, so its key is `()`.
    let repository = state.repositories.get(&());
    let activation = repository.map(|repository| ActivationPolicy {
        window: repository.window.clone(),
        cohorts: repository.cohorts.clone(),
    });
    let cluster = state.head.cluster.as_ref();
    let url_allow = cluster.map(|cluster| cluster.settings.url_allow.clone());
    let obstacles = automatic_rolls::obstacles(state);
    let next_release = match obstacles.is_empty() {
        true => next_release(&call, state).await,
        false => None,
    };
    let obstacles = obstacles.iter().map(|obstacle| ActivationReason {
        code: obstacle.code().to_owned(),
        detail: obstacle.to_string(),
    });
    Ok(PolicyResponse {
        obstacles: obstacles.collect(),
        next_release,
        discovery: state.head.distribution.discovery,
        sharing: state.head.distribution.sharing,
        activation: activation.unwrap_or_default(),
        repository: repository.map(|repository| repository.url.clone()),
        approvals: approvals::required_count(state),
        url_allow: url_allow.unwrap_or_default(),
        stale_ms: state_read.stale_ms,
    })
}

async fn next_release(call: &Call, state: &State) -> Option<NextRelease> {
    let (release, mut reasons) = roll_newest::blockers(state)?;
    let is_rolling = state
        .active_plans()
        .filter_map(|plan| plan.release.as_ref())
        .any(|it| it.sha256 == release.sha256);
    if is_rolling {
        return None;
    }
    let hosts = call.hosts().await;
    let sample = |name: &NodeName| hosts.get(name)?.sample.as_ref();
    reasons.extend(automatic::unhealthy_nodes(state, sample));
    let activation = Decision::from(reasons).into();
    Some(NextRelease::new(release.version.to_string(), activation))
}

async fn set(call: Call, body: SetActivationPolicy) -> Result<WriteOutcome, Problem> {
    let SetActivationPolicy { window, cohorts } = body;
    Ok(call.submit(ScheduleRolls { window, cohorts }).await?.into())
}

async fn set_discovery(call: Call, body: DiscoveryPolicy) -> Result<WriteOutcome, Problem> {
    if !body.is_valid() {
        return Err(Kind::MalformedDuration.problem("the interval must be between 1s and 24h"));
    }
    Ok(call.submit(PublishPolicy::Discovery(body)).await?.into())
}

async fn set_sharing(call: Call, body: SharingPolicy) -> Result<WriteOutcome, Problem> {
    Ok(call.submit(PublishPolicy::Sharing(body)).await?.into())
}

async fn evaluate(call: Call, body: Evaluate) -> Result<Activation, Problem> {
    let version = release_version(&body.version)?;
    let listing = releases::describe(call, Some(&version)).await?;
    listing.url.as_ref().ok_or(Refusal::NoRepository)?;
    let not_signed = || {
        Kind::ReleaseRefused
            .problem(format!("{version} is not a signed release"))
            .help("run `aegis-updates release list` to see the signed releases")
    };
    let release = listing.find(&version.to_string());
    Ok(release.ok_or_else(not_signed)?.activation)
}
