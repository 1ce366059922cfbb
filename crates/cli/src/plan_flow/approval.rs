//! Plan approvals: signing another operator's plan with `plan approve`, and waiting for the
//! approvals that a new plan needs.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use aegis_updates_api::client::ErrorResponse;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{Approve, PlanRef, PlanResponse, PlanWriteResponse};
use aegis_updates_api::summary::Summary;
use aegis_updates_host_release::keys;
use aegis_updates_model::plans::spec::Release;
use tokio::time::sleep;

use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::term::note;
use crate::session::{CommandResult, Session};

/// Interval between polls for new approvals.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Shows the plan, asks for confirmation, signs the approval locally and submits it.
pub(crate) async fn approve(session: &Session, id: &str, key: &Path) -> CommandResult {
    let PlanResponse { plan, .. } = session.client.plan(id).await?;
    let Cluster { cluster, .. } = session.client.cluster().await?;
    let release = plan.release();
    if release.is_none() && plan.approvals_needed == 0 {
        return Err(Failure::usage(format!("plan {id} does not need approval")));
    }
    // Show what the approver is about to sign.
    let nodes = match &plan.asked_nodes {
        Some(names) => names
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", "),
        None => "all nodes".to_owned(),
    };
    let heading = format!("{}, created by {}", plan.id, plan.creator);
    match (&release, plan.takes_back) {
        (
            Some(Release {
                version,
                url,
                sha256,
                ..
            }),
            _,
        ) => {
            let summary: Summary = session.client.summary().await?;
            let running = summary
                .nodes
                .iter()
                .filter_map(|node| node.version.as_deref());
            let running: Vec<&str> = running.collect::<BTreeSet<_>>().into_iter().collect();
            note!(
                "{heading}: {} → {version} on {nodes}",
                running.join(" and ")
            );
            note!("  from {url}\n  sha256 {sha256}");
        }
        (None, Some(update)) => note!(
            "{heading}: restore the database backups of {update} on {nodes}, losing all later writes"
        ),
        (None, None) => note!("{heading}: {} {nodes}", crate::output::cell(&plan.kind)),
    }
    print_risks(&plan);
    confirm::yes_no(session, "Approve this plan?")?;
    // The signature covers the revision, so an edit of the plan invalidates it.
    let message = plan.approval_statement(&cluster);
    let signature = keys::signature(key, message.as_bytes());
    let body = Approve {
        revision: plan.revision,
        signature: signature.await.map_err(Failure::usage)?.into(),
    };
    let response: PlanWriteResponse = session.client.approve_plan(id, &body).await?;
    // The response contains only the plan's ID if the server could not read the plan back.
    if let PlanRef::Whole(plan) = response.plan {
        let (given, needed) = (plan.approved_by.len(), plan.approvals_needed);
        if given < needed || !plan.approvals_missing.is_empty() {
            note!("approved; the plan has {given} of {needed} required approvals")
        } else {
            note!("approved; {} can now start the plan", plan.creator)
        }
    }
    Ok(Exit::Reached)
}

/// Prints what an approver should know besides the release.
fn print_risks(plan: &Plan) {
    if !plan.strategy.hooks.is_empty() {
        note!("  hooks: {}", crate::output::cell(&plan.strategy.hooks));
    }
    if plan.strategy.hard_fork {
        note!("  hard fork: all nodes stop at once, which causes downtime");
    }
    if plan.point_of_no_return.is_some() {
        note!("  irreversible: it cannot be rolled back once the first node restarts");
    }
    for line in plan
        .data_policy
        .iter()
        .flat_map(|policy| policy.statement_lines())
    {
        note!("  data checks: {line}");
    }
    if !plan.approved_by.is_empty() {
        note!("  approved by {}", plan.approved_by.join(" and "));
    }
}

/// Waits until the plan has its approvals. `refused` is the server's response to the attempt to
/// start it without them.
///
/// Returns `false`, leaving the plan pending, on `--detach`, `--timeout` or Ctrl-C.
pub(crate) async fn wait_for_approval(
    session: &Session,
    id: &str,
    refused: &ErrorResponse,
    detach: bool,
) -> Result<bool, Failure> {
    note!("{}\n  {}", refused.body.error, refused.body.remedy);
    let leave_pending = || {
        note!(
            "{id} is still pending. Once it is approved, start it with `aegis-updates plan execute {id}`"
        );
        Ok(false)
    };
    if detach {
        return leave_pending();
    }
    note!("waiting for approval; press Ctrl-C to stop waiting and leave the plan pending");
    let timed_out = async {
        match session.globals.timeout {
            Some(timeout) => sleep(timeout.as_duration()).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        poll_until_approved = poll_until_approved(session, id) => poll_until_approved.map(|()| true),
        () = timed_out => leave_pending(),
        _ = tokio::signal::ctrl_c() => leave_pending(),
    }
}

/// Polls until the plan has all its approvals or is no longer pending. Prints each new approver.
async fn poll_until_approved(session: &Session, id: &str) -> Result<(), Failure> {
    let mut announced: Vec<String> = Vec::new();
    loop {
        let response: PlanResponse = session.client.plan(id).await?;
        let plan = response.plan;
        for name in plan
            .approved_by
            .iter()
            .filter(|name| !announced.contains(name))
        {
            note!("approved by {name}");
        }
        // An approver may already have started the plan, so also stop once it is no longer pending.
        let has_all = plan.approved_by.len() >= plan.approvals_needed;
        let has_all = has_all && plan.approvals_missing.is_empty();
        if plan.status != PlanStatus::Pending || has_all {
            return Ok(());
        }
        announced = plan.approved_by;
        sleep(POLL_INTERVAL).await;
    }
}
