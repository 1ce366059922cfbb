//! Routes for quarantined releases, which no plan may install. A release is quarantined
//! automatically or by an operator.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::releases::{Quarantine, Quarantined};
use aegis_updates_cluster::state_machine::commands::{LiftQuarantine, QuarantineRelease};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::version;
use aegis_updates_model::releases::repository::Metadata;

use crate::http::call::{Call, truncate_input};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::parameters::READ;
use crate::http::route::routes;

routes! {
    GET "/quarantine" Viewer "List quarantined releases" list, query(READ);
    POST "/quarantine/{release}" Operator "Quarantine a release so that it cannot be rolled" put;
    DELETE "/quarantine/{release}" Operator "Remove a release from quarantine" lift;
}

async fn list(call: Call) -> Result<Quarantine, Problem> {
    let state_read = call.read().await?;
    let releases = state_read.state.quarantine.values();
    Ok(Quarantine {
        releases: releases.map(Quarantined::from_row).collect(),
    })
}

async fn put(call: Call) -> Result<WriteOutcome, Problem> {
    let (sha256, version) = resolve_release(&call).await?;
    let command = QuarantineRelease { sha256, version };
    Ok(call.submit(command).await?.into())
}

async fn lift(call: Call) -> Result<WriteOutcome, Problem> {
    let (sha256, _) = resolve_release(&call).await?;
    Ok(call.submit(LiftQuarantine { sha256 }).await?.into())
}

/// Resolves the release in the path, given by version or digest. Also requires a reason, so that
/// later readers can see why the quarantine changed.
async fn resolve_release(call: &Call) -> Result<(Digest, String), Problem> {
    let reason = call.reason.as_deref().unwrap_or_default();
    if reason.trim().is_empty() {
        let message = "a reason is required to quarantine or unquarantine a release";
        return Err(Kind::ReasonRequired.problem(message));
    }
    let text = call.param("release");
    let state_read = call.read().await?;
    let mut releases = known_releases(&state_read.state);
    let matched = releases
        .find(|(sha256, version)| sha256.to_string() == text || version::is_same(version, text));
    matched.ok_or_else(|| {
        let message = format!(
            "release `{}` is not known to this cluster",
            truncate_input(text)
        );
        Kind::UnknownRelease.problem(message)
    })
}

/// Lists the digest and version of every known release, in lookup order: quarantined, planned
/// (newest first), running, then signed.
fn known_releases(state: &State) -> impl Iterator<Item = (Digest, String)> {
    let quarantined = state.quarantine.values();
    let quarantined = quarantined.map(|row| (row.sha256, row.version.clone()));
    let plans = state.plans.values().rev();
    let releases = plans.filter_map(|plan| plan.release.as_ref());
    let planned = releases.map(|release| (release.sha256, release.version.to_string()));
    let running = state.nodes.values().filter_map(|node| {
        let database = &node.database;
        Some((database.digest?, database.version.clone()?))
    });
    // The repository's metadata lists available releases (`offers`) and disputed ones separately.
    let signed = state.repositories.values().flat_map(|repository| {
        let Metadata {
            offers, disputed, ..
        } = &repository.metadata;
        let offers = offers
            .iter()
            .map(|release| (release.sha256, release.version.to_string()));
        offers.chain(
            disputed
                .iter()
                .map(|(sha256, dispute)| (*sha256, dispute.version.clone())),
        )
    });
    quarantined.chain(planned).chain(running).chain(signed)
}
