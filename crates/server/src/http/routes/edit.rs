//! Routes that edit a plan's timeouts or release source, and list its edits.

use aegis_updates_api::plans as api;
use aegis_updates_api::plans::{CreatePlan, Edit, PlanWriteResponse, Revisions};
use aegis_updates_api::timestamp::rfc3339;
use aegis_updates_cluster::state_machine::commands::plan::edit_plan::Source;
use aegis_updates_cluster::state_machine::commands::{EditPlan, UpdateMetadata};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::validation::check_url;
use aegis_updates_model::plans::origins::{archive_digest, with_archive_digest};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::{balancer_waits, spec};

use super::resolve_release;
use super::strategy::merge_deadlines;
use super::updates::read_back_plan;
use crate::http::call::Call;
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::routes;

routes! {
    PATCH "/plans/{id}" Operator "Edit a plan's timeouts or release source" edit, accepts_if_match();
    GET "/plans/{id}/revisions" Viewer "List a plan's edits" revisions;
}

async fn edit(call: Call, body: api::EditPlan) -> Result<PlanWriteResponse, Problem> {
    let (id, expected_revision) = (call.plan()?, call.if_match()?);
    let state = call.read().await?.state;
    let (plan, requested) = (
        state.plan(id)?.clone(),
        body.deadlines.clone().unwrap_or_default(),
    );
    let deadlines = match body.deadlines {
        Some(changes) => merge_deadlines(&plan.strategy.deadlines, changes)?,
        None => plan.strategy.deadlines.clone(),
    };
    let source = match (body.binary_url, body.sha256) {
        (None, None) => None,
        (url, sha256) => Some(source(&call, &plan, url, sha256).await?),
    };
    let command = EditPlan {
        plan: id,
        kept_waits: balancer_waits::kept(&requested, &deadlines),
        deadlines,
        source,
        // Omitted fields were filled in from the plan read above. Require that revision, so that
        // this edit cannot undo a concurrent one.
        revision: expected_revision.or(Some(plan.revision)),
    };
    call.submit(command).await?;
    Ok(read_back_plan(&call, id).await)
}

/// Resolves the plan's new URL and digest, and checks that hosts can fetch from a changed URL.
async fn source(
    call: &Call,
    plan: &Plan,
    url: Option<String>,
    sha256: Option<String>,
) -> Result<Source, Problem> {
    let old = plan.release.as_ref();
    let old = old.ok_or(Refusal::NothingFetched { plan: plan.id })?;
    // If the release is an archive, the URL's fragment holds the archive's digest.
    let archive = archive_digest(&old.url);
    let url = match url {
        Some(url) => resolve_release::url(&url)?,
        None => old.url.split('#').next().unwrap_or_default().to_owned(),
    };
    let requested_digest = sha256.as_deref().map(resolve_release::sha256).transpose()?;
    // A digest that matches neither the planned binary nor its archive selects a different file.
    let new = match requested_digest.filter(|requested_digest| {
        *requested_digest != old.sha256 && Some(*requested_digest) != archive
    }) {
        Some(other) => resolve_other_file(call, old, url, other.to_string()).await?,
        None => Release {
            url: archive.map_or(url.clone(), |archive| with_archive_digest(&url, &archive)),
            ..old.clone()
        },
    };
    if new.url != old.url && !plan.status.is_final() {
        check_fetchable(call, plan, &new).await?;
    }
    let Release { url, sha256, .. } = new;
    Ok(Source { url, sha256 })
}

/// Resolves a file with a different digest, applying the same checks as for a new plan.
async fn resolve_other_file(
    call: &Call,
    old: &Release,
    url: String,
    sha256: String,
) -> Result<Release, Problem> {
    let body = CreatePlan {
        version: Some(old.version.to_string()),
        binary_url: Some(url),
        sha256: Some(sha256),
        back_up_data: old.back_up_data,
        irreversible: old.irreversible,
        ..CreatePlan::new(spec::Kind::Update)
    };
    let resolve_release::Resolved {
        release: new,
        metadata,
        ..
    } = resolve_release::release(call, &body).await?;
    // Only the URL and the digest may differ from the planned release.
    let as_planned = Release {
        url: new.url.clone(),
        sha256: new.sha256,
        ..old.clone()
    };
    if new != as_planned {
        let message =
            "the signed metadata of this file requires different roll options than the plan has";
        let help = format!(
            "cancel the plan, then run `aegis-updates roll {}`",
            new.version
        );
        return Err(Kind::ReleaseRefused.problem(message).help(help));
    }
    if let Some(metadata) = metadata {
        call.submit_unkeyed(UpdateMetadata { metadata }).await?;
    }
    Ok(new)
}

/// Rejects a URL that no reachable host can fetch. Otherwise a typo would fail the plan that the
/// edit was meant to rescue.
async fn check_fetchable(call: &Call, plan: &Plan, release: &Release) -> Result<(), Problem> {
    check_url(&call.read().await?.state, &release.url)?;
    let spec = Spec {
        kept_waits: plan.kept_waits.clone(),
        release: Some(release.clone()),
        drain_ms: None,
        nodes: plan.requested_nodes.clone(),
        // The preview must not report errors that the strategy causes.
        strategy: Strategy::default(),
        data: plan.data.clone().unwrap_or_default(),
    };
    let waves = call.api.core.preview(spec).await?.waves;
    // Ignore unreachable hosts, which reported neither success nor failure.
    let nodes = waves.into_iter().flatten();
    let reachable = nodes.filter(|node| node.disk_free_bytes.is_some());
    // This is `None` as soon as one host has no error.
    let errors: Option<Vec<String>> = reachable.map(|node| node.artifact_error).collect();
    match errors.as_deref() {
        Some([why, ..]) => Err(Kind::ArtifactRefused
            .problem(format!(
                "no host can fetch the release from the new URL: {why}"
            ))
            .help("correct the URL and retry; the plan was not changed")),
        _ => Ok(()),
    }
}

async fn revisions(call: Call) -> Result<Revisions, Problem> {
    let id = call.plan()?;
    let state_read = call.read().await?;
    let plan = state_read.state.plan(id)?;
    let edits = plan.edits.iter().map(|edit| Edit {
        revision: edit.revision,
        by: edit.by.clone(),
        reason: edit.reason.clone(),
        at: rfc3339(edit.wall_ms),
        changes: edit.changes.clone(),
    });
    Ok(Revisions {
        revision: plan.revision,
        edits: edits.collect(),
        stale_ms: state_read.stale_ms,
    })
}
