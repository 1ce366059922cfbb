//! The flow that `roll`, `restart` and `node drain` share: preview the plan, ask for confirmation,
//! create the plan, start it and watch it until it ends.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin};

use aegis_updates_api::client::{Error, PlanQuery};
use aegis_updates_api::plan::Plan;
use aegis_updates_api::plans::{
    CreatePlan, Execute, PlanRef, PlanResponse, PlanWriteResponse, Plans, Preview,
};
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::origins::archive_digest;
use aegis_updates_model::plans::spec::Kind;
use serde_json::Value;

use super::approval;
use super::forecast::{KnownRefusal, Omission, print_advice_after, warn_of_consent};
use super::obstacles::StagingObstacle;
use super::prompt::{is_up_to_date, previewed};
use crate::exit::{Exit, Failure};
use crate::follow::{findings, review};
use crate::globals::Format;
use crate::output::term::note;
use crate::output::{plan, report};
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

/// Runs the update that `body` requests, through `run_plan`.
pub(crate) async fn update(session: &Session, body: CreatePlan, detach: bool) -> CommandResult {
    let version = body.version.clone().unwrap_or_default();
    let version = version.trim_start_matches(['v', 'V']);
    run_plan(session, body, detach, |preview| previewed(preview, version)).await
}

/// Previews a plan, asks for confirmation, then creates, starts and watches it.
///
/// `describe_preview` returns the text to confirm, or the reasons that the plan cannot start. No
/// plan is created if it returns an error or the user declines.
pub(crate) async fn run_plan(
    session: &Session,
    mut body: CreatePlan,
    detach: bool,
    describe_preview: impl Fn(&Preview) -> Result<String, Failure>,
) -> CommandResult {
    let mut preview: Preview = session.client.preview_plan(&body).await?;
    if let Some(running) = find_same_roll(session, &preview).await? {
        note!(
            "{running} is already rolling this release on these nodes, with the options that it was given"
        );
        report::record_changed(false);
        return follow(session, &running.to_string(), detach).await;
    }
    let mut description = describe_preview(&preview)?;
    // A scope has its own approvers, so a list of nodes cannot replace it.
    let can_narrow = will_ask(session) && body.kind != Kind::Drain && body.scope.is_none();
    let omission = KnownRefusal::find(&preview)
        .filter(|_| can_narrow)
        .and_then(|it| it.without_nodes_in_memory());
    // The omitted nodes get a plan of their own, for which the command must wait and needs another key.
    let can_erase =
        confirm::is_interactive(session) && !detach && session.globals.idempotency_key.is_none();
    let erasable = omission.as_ref().filter(|_| can_erase);
    if let Some(omission) = omission.as_ref().filter(|it| !it.nodes.is_empty()) {
        body.nodes = Some(omission.nodes.clone());
        preview = session.client.preview_plan(&body).await?;
        preview.cautions.push(omission.warning.clone());
        description = describe_preview(&preview)?;
    }
    // A script still gets its plan, whose ID and result it may read.
    if confirm::is_interactive(session)
        && let Some(obstacle) = StagingObstacle::find(&preview, &body)
    {
        obstacle.report();
        return Ok(Exit::PlanFailed);
    }
    if let Some(omission) = erasable.filter(|it| it.nodes.is_empty()) {
        note!("{description}");
        confirm::erase_or_leave_out(&omission.omitted_names, false)?;
        return erase(session, body, omission).await;
    }
    let refusal = KnownRefusal::find(&preview);
    // A host refuses a drain only once its node is out of rotation.
    let stops_early = will_ask(session) || body.kind == Kind::Drain;
    if let Some(refusal) = refusal.as_ref().filter(|_| stops_early) {
        return Ok(refusal.report());
    }
    note!("{description}");
    findings::record_previewed(&preview, preview.cautions.clone());
    if is_up_to_date(&preview) {
        if let (Some(by), Some(true)) = (&preview.selected_by, preview.release_reused) {
            note!(
                "the file from {by} was reused without checking for a newer build. To roll a new build of this version, add `--url URL` or `--file FILE`"
            );
        }
        let mut document = output::value(&preview);
        document["plan"] = Value::Null;
        output::print_for_programs(session.globals.output, &document);
        report::record_changed(false);
        return Ok(Exit::Reached);
    }
    let nodes = preview
        .waves
        .iter()
        .flatten()
        .filter(|it| !it.already_there);
    warn_of_consent(
        &body.accept_loss,
        &Vec::from_iter(nodes.map(|it| it.node.as_str())),
    );
    let erasure = match erasable {
        Some(omission) => {
            let is_erased = confirm::erase_or_leave_out(&omission.omitted_names, true)?;
            is_erased.then(|| body.clone())
        }
        None => confirm::yes_no(session, "Continue?").map(|()| None)?,
    };
    let started = create_and_execute(session, body, &preview, detach).await?;
    report::record_changed(true);
    let Some(id) = started else {
        return Ok(Exit::NeedsOperator);
    };
    if detach {
        note!("started plan {id}. To follow it, run `aegis-updates watch {id}`");
    }
    let exit = follow(session, &id, detach).await?;
    if let Some(refusal) = refusal.filter(|_| exit == Exit::PlanFailed) {
        refusal.print_advice();
    } else if matches!(exit, Exit::PlanFailed | Exit::RolledBack)
        && let Ok(response) = session.client.plan(&id).await
    {
        print_advice_after(&response.plan);
    }
    if let Some(omission) = omission.filter(|_| exit == Exit::Reached && !detach) {
        match erasure {
            Some(body) => return erase(session, body, &omission).await,
            None => note!("{}", omission.advice),
        }
    }
    Ok(exit)
}

/// Runs a plan for the omitted nodes alone, so that the consent to erase them covers no other node.
async fn erase(session: &Session, mut body: CreatePlan, omission: &Omission) -> CommandResult {
    body.nodes = Some(omission.omitted.clone());
    let preview: Preview = session.client.preview_plan(&body).await?;
    let nodes = preview.waves.iter().flatten();
    // The new forecast can name more models, or be empty because it did not arrive in time.
    let mut models = omission.erases.clone();
    models.extend(nodes.flat_map(|it| it.forecast.erases.iter().cloned()));
    body.accept_loss.extend(models);
    let preview: Preview = session.client.preview_plan(&body).await?;
    let started = create_and_execute(session, body, &preview, false).await?;
    report::record_changed(true);
    match started {
        Some(id) => follow(session, &id, false).await,
        None => Ok(Exit::NeedsOperator),
    }
}

pub(crate) fn will_ask(session: &Session) -> bool {
    !session.globals.yes && stdin().is_terminal()
}

/// Returns the running plan that installs the previewed release on the previewed nodes, so that a
/// repeated command follows it instead of failing.
async fn find_same_roll(session: &Session, preview: &Preview) -> Result<Option<PlanId>, Failure> {
    if preview.sha256.is_none() || preview.refused.is_none() {
        return Ok(None);
    }
    let nodes: BTreeSet<&NodeName> = preview.waves.iter().flatten().map(|it| &it.node).collect();
    let is_same = |plan: &&Plan| {
        let is_running = plan.executed_at.is_some() && plan.ended_at.is_none() && !plan.cancelling;
        let archive = plan.binary_url.as_deref().and_then(archive_digest);
        let has_release = (plan.sha256, archive, &plan.version)
            == (preview.sha256, preview.archive_sha256, &preview.version);
        is_running
            && has_release
            && !plan
                .data_policy
                .as_ref()
                .is_some_and(|policy| policy.rehearse_only)
            && plan.node_statuses.keys().eq(nodes.iter().copied())
    };
    let Plans { plans, .. } = session.client.plans(&PlanQuery::default()).await?;
    Ok(plans.iter().find(is_same).map(|plan| plan.id))
}

async fn follow(session: &Session, id: &str, detach: bool) -> CommandResult {
    if detach {
        // For machine-readable output, fetch the plan again to print its state after the start.
        if session.globals.output != Format::Table {
            let response: PlanResponse = session.client.plan(id).await?;
            plan::print_response(session, &response);
        }
        return Ok(Exit::Reached);
    }
    review::watch_and_review(session, id).await
}

/// Creates and starts a previewed plan. If the start fails, tries to cancel the plan.
///
/// Returns the plan's ID, or `None` if the plan is left pending for an operator.
pub(crate) async fn create_and_execute(
    session: &Session,
    mut body: CreatePlan,
    preview: &Preview,
    detach: bool,
) -> Result<Option<String>, Failure> {
    // Pin the previewed digests, because the files on the web server may have changed since.
    body.sha256 = preview.sha256.map(|sha256| sha256.to_string());
    body.archive_sha256 = preview.archive_sha256.map(|sha256| sha256.to_string());
    let created: PlanWriteResponse = session.client.create_plan(&body).await?;
    let id = created.plan.id().to_string();
    let execute = Execute {
        plan_id: id.clone(),
        revision: match &created.plan {
            PlanRef::Whole(plan) => Some(plan.revision),
            PlanRef::Named(_) => None,
        },
        basis: preview.basis,
    };
    // Start the plan. Two outcomes leave it pending for an operator.
    match execute_when_approved(session, &execute, detach).await {
        Ok(true) => Ok(Some(id)),
        // The plan still needs approvals.
        Ok(false) => Ok(None),
        // Another operator edited the plan. Leave it pending, because cancelling would discard that
        // work.
        Err(Failure::Client(Error::Refused(refused))) if refused.is_revision_mismatch() => {
            note!(
                "{id} was not started because it was edited in the meantime. To review the changes, run `aegis-updates plan diff {id}`"
            );
            note!("to start it with those changes, run `aegis-updates plan execute {id}`");
            Ok(None)
        }
        // After any other failure, cancel the plan so that it does not stay pending.
        Err(failure) => {
            if session.client.cancel_plan(&id).await.is_err() {
                note!(
                    "plan {id} was created but not started. To discard it, run `aegis-updates plan cancel {id}`"
                );
            }
            Err(failure)
        }
    }
}

/// Starts a plan, first waiting for approvals if it needs them. Returns `false` if the command
/// stopped waiting and the plan is still pending.
pub(crate) async fn execute_when_approved(
    session: &Session,
    body: &Execute,
    detach: bool,
) -> Result<bool, Failure> {
    // Derive a key, because the create request has already used the one from `--idempotency-key`.
    let key = session.globals.idempotency_key.as_ref();
    let key = key.map(|key| format!("{key}-execute"));
    loop {
        match session.client.execute_plan(body, key.clone()).await {
            Ok(_) => return Ok(true),
            Err(Error::Refused(refused)) if refused.is_not_approved() => {
                if !approval::wait_for_approval(session, &body.plan_id, &refused, detach).await? {
                    return Ok(false);
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}
