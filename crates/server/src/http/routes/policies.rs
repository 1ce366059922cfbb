//! Routes for the cluster's release policies: how often it looks for releases (discovery), whether
//! members serve them to each other (sharing), and when it rolls them automatically (activation).

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::policies::{
    ActivationPolicy, DiscoveryPolicy, Evaluate, PolicyResponse, SharingPolicy,
};
use aegis_updates_api::releases::Activation;
use aegis_updates_cluster::state_machine::approvals;
use aegis_updates_cluster::state_machine::commands::{PublishPolicy, ScheduleRolls};
use aegis_updates_cluster::state_machine::refusal::Refusal;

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
    Ok(PolicyResponse {
        discovery: state.head.distribution.discovery,
        sharing: state.head.distribution.sharing,
        activation: activation.unwrap_or_default(),
        repository: repository.map(|repository| repository.url.clone()),
        approvals: approvals::required_count(state),
        url_allow: url_allow.unwrap_or_default(),
        stale_ms: state_read.stale_ms,
    })
}

async fn set(call: Call, body: ActivationPolicy) -> Result<WriteOutcome, Problem> {
    let ActivationPolicy { window, cohorts } = body;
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
    let version = release_version(&body.version)?.to_string();
    let listing = releases::list(call).await?;
    listing.url.as_ref().ok_or(Refusal::NoRepository)?;
    let not_signed = || {
        Kind::ReleaseRefused
            .problem(format!("{version} is not a signed release"))
            .help("run `aegis-updates release list` to see the signed releases")
    };
    Ok(listing.find(&version).ok_or_else(not_signed)?.activation)
}
