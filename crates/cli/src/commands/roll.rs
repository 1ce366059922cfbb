//! The `roll` command, which starts a rolling update, and the commands built on it: `scope
//! cutover`, `plan supersede` and `plan continue`. Also dispatches `restart` and `rollback`.
//!
//! `run_plan` is the flow that `roll`, `restart` and `node drain` share: preview the plan, ask for
//! confirmation, create the plan, start it and watch it until it ends.
//!
//! A gate is a safety check that can block a plan. `Exit::Reached` means success.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdin};
use std::path::PathBuf;

use aegis_updates_api::client::{Error, PlanQuery};
use aegis_updates_api::derive_request::{
    CannotSupersede, Obstacle, check_can_continue, check_can_supersede, find_obstacles,
    other_conflict, strategy_json,
};
use aegis_updates_api::member::PreviewNode;
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{
    CreatePlan, Execute, PlanRef, PlanResponse, PlanWriteResponse, Plans, Preview,
};
use aegis_updates_api::summary::Summary;
use aegis_updates_core::base::duration::format_duration;
use aegis_updates_core::base::ids::{NodeName, PlanId};
use aegis_updates_core::base::text::format_names;
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::origins::archive_digest;
use aegis_updates_core::plans::spec::Kind;
use aegis_updates_core::plans::version;
use aegis_updates_core::released_text;
use clap::{Args, Subcommand};

use super::forecast::KnownRefusal;
use super::restart::{RestartArgs, restart};
use super::rollback::{self, RollbackArgs};
use super::status::{WIDTH, wrapped};
use super::{approval, findings, plan, upload, watch};
use crate::args::Format;
use crate::exit::{Exit, Failure};
use crate::options::data_policy::DataArgs;
use crate::options::node_selector::NodeSelector;
use crate::options::strategy::ReleaseStrategyArgs;
use crate::output::confirm;
use crate::output::term::note;
use crate::{CommandResult, Session, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Roll a release out to the cluster, one node at a time
    ///
    /// Previews the roll, asks for confirmation, creates a plan and follows it to its end. Each
    /// node is drained, restarted on the new release, verified and returned to rotation. The plan
    /// runs in the daemons, so it continues if you close the terminal. Reattach with `aegis-updates
    /// watch`.
    Roll(Box<RollArgs>),
    /// Restart the databases one at a time with their current settings
    ///
    /// Performs a rolling restart with the currently configured arguments and environment. It runs
    /// the same checks as a roll.
    Restart(Box<RestartArgs>),
    /// Roll back an update, returning each node to its previous release
    ///
    /// Asks for confirmation and follows the rollback to its end. A rollback needs no approvals and
    /// ignores holds. If it would lose data, it is refused unless you add --accept-loss.
    Rollback(RollbackArgs),
}

/// The release, nodes and options of a new update plan.
#[derive(Debug, Args)]
pub struct Release {
    /// Version that the new binary reports, such as 1.2.3 or v1.2.3
    version: String,
    /// Download the release from this URL
    ///
    /// By default, uses an earlier upload or plan for this version, or the cluster's release
    /// source.
    #[arg(long)]
    url: Option<String>,
    /// Verify the download against this SHA-256 digest
    ///
    /// Takes a digest or a line of sha256sum output. By default, the digest is read from the
    /// checksum file, such as SHA256SUMS, next to the release.
    #[arg(long, value_name = "DIGEST")]
    sha256: Option<String>,
    /// Upload a local binary or archive as the release
    ///
    /// The file is uploaded to one member, and the other hosts fetch it from there.
    #[arg(long, conflicts_with_all = ["url", "sha256"])]
    file: Option<PathBuf>,
    /// Copy each node's data directory so that a rollback can restore it
    ///
    /// Use this for a release that changes the data format. Each host copies the data directory
    /// while its database is stopped, so without reflinks the node is down for the length of the
    /// copy. A rollback restores the copy along with the previous binary, which discards the writes
    /// made since the update.
    #[arg(long)]
    back_up_data: bool,
    /// Forbid rollback once the first node restarts on this release
    ///
    /// Use this for a release that changes the data permanently. No data is copied for a rollback.
    /// The first restart is the point of no return: after it, `rollback` is refused, and a node
    /// that fails stays down while the plan pauses. To keep the option of rolling back, use
    /// --back-up-data instead.
    #[arg(long, conflicts_with = "back_up_data")]
    irreversible: bool,
    #[command(flatten)]
    chosen: NodeSelector,
    #[command(flatten)]
    strategy: ReleaseStrategyArgs,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Debug, Args)]
pub struct RollArgs {
    #[command(flatten)]
    release: Release,
    /// Cancel the active plan and roll this release instead
    #[arg(long)]
    instead: bool,
    /// Start the plan and exit without waiting for it to finish
    #[arg(long)]
    detach: bool,
}

impl Release {
    /// Converts the arguments to a plan request. Uploads the release first if `--file` was given.
    pub(crate) async fn into_request(self, session: &Session) -> Result<CreatePlan, Failure> {
        let (url, sha256, archive_sha256) = match self.file {
            Some(file) => {
                let uploaded = upload::upload_file(session, file, &self.version).await?;
                (
                    Some(uploaded.url),
                    Some(uploaded.binary_sha256),
                    uploaded.archive_sha256,
                )
            }
            None => (self.url, self.sha256, None),
        };
        Ok(CreatePlan {
            version: Some(self.version),
            binary_url: url,
            sha256,
            archive_sha256,
            back_up_data: self.back_up_data,
            irreversible: self.irreversible,
            strategy: Some(strategy_json(&self.strategy)),
            ..self.data.apply_to(self.chosen.into_request(Kind::Update))
        })
    }
}

pub(crate) async fn run(session: &Session, verbs: Verbs) -> CommandResult {
    match verbs {
        Verbs::Roll(args) => roll(session, *args).await,
        Verbs::Restart(args) => restart(session, *args).await,
        Verbs::Rollback(args) => rollback::run(session, args).await,
    }
}

async fn roll(session: &Session, args: RollArgs) -> CommandResult {
    let body = args.release.into_request(session).await?;
    if args.instead {
        if let Some(exit) = refuse_successor(session, &body).await? {
            return Ok(exit);
        }
        cancel_active_plan(session, None, &body).await?;
    }
    update(session, body, args.detach).await
}

/// Runs `scope cutover`, which is equivalent to `roll --scope`.
pub(crate) async fn roll_scope(
    session: &Session,
    scope: NodeName,
    mut args: RollArgs,
) -> CommandResult {
    args.release.chosen.scope = Some(scope);
    roll(session, args).await
}

/// Runs `plan supersede`: cancels a plan and rolls another release. The new plan inherits the nodes
/// and options that the arguments do not override.
///
/// This does not call the supersede route, which some 0.1.0 daemons lack. The route also cannot
/// pause for confirmation or wait for the old plan to end. Both take their rules from
/// `derive_request`.
pub(crate) async fn supersede(session: &Session, id: PlanId, release: Release) -> CommandResult {
    let PlanResponse { plan, .. } = session.client.plan(&id).await?;
    check_predecessor(&plan)?;
    let body = release.into_request(session).await?.superseding(&plan);
    if let Some(exit) = refuse_successor(session, &body).await? {
        return Ok(exit);
    }
    if plan.status == PlanStatus::Pending {
        check_successor(session, id, &body).await?;
        confirm::yes_no(session, &format!("Cancel {id}, which has not started?"))?;
        session.client.cancel_plan(&id).await?;
    } else {
        cancel_active_plan(session, Some(id), &body).await?;
    }
    // `false`: do not detach.
    update(session, body, false).await
}

/// Checks that `plan` can be superseded.
///
/// Only a drain that has started is rejected. Unlike the HTTP route, the CLI accepts a plan that
/// has ended or is rolling back, so that an operator can repeat an interrupted command, or roll a
/// fix without waiting for the rollback.
fn check_predecessor(plan: &Plan) -> Result<(), Failure> {
    match check_can_supersede(plan) {
        Err(why @ CannotSupersede::Drain) if plan.status != PlanStatus::Pending => {
            Err(Failure::NotConfirmed(format!(
                "cannot supersede {}: {why}. When the work is finished, run `aegis-updates node undrain NODE`",
                plan.id
            )))
        }
        _ => Ok(()),
    }
}

/// Previews the replacement for plan `id`, so that a working plan is not cancelled for one that
/// cannot start.
async fn check_successor(session: &Session, id: PlanId, body: &CreatePlan) -> Result<(), Failure> {
    let preview: Preview = session.client.preview_plan(body).await?;
    let Plans { plans, .. } = session.client.plans(&PlanQuery::default()).await?;
    let conflict = other_conflict(&plans, &preview.waves, id)
        .map(|other| format!("{other} is active on some of the same nodes"));
    match describe_obstacles(&preview, Some(id))
        .into_iter()
        .next()
        .or(conflict)
    {
        Some(problem) => Err(Failure::NotConfirmed(format!(
            "{id} was not cancelled, because the new plan cannot start\n  {problem}"
        ))),
        None => Ok(()),
    }
}

/// Runs `plan continue`: repeats an ended update with the same release and options. Nodes that
/// already run the release are not restarted.
pub(crate) async fn continue_plan(session: &Session, id: &str, data: DataArgs) -> CommandResult {
    let PlanResponse { plan, .. } = session.client.plan(id).await?;
    check_can_continue(&plan).map_err(|why| {
        Failure::usage(format!(
            "cannot continue {id}: {why}. To resume a paused plan, run `aegis-updates plan resume {id}`"
        ))
    })?;
    // `false`: do not detach.
    update(session, data.apply_to(CreatePlan::continuing(plan)), false).await
}

/// Runs the update that `body` requests, through `run_plan`.
async fn update(session: &Session, body: CreatePlan, detach: bool) -> CommandResult {
    let version = body.version.clone().unwrap_or_default();
    let version = version.trim_start_matches(['v', 'V']);
    run_plan(session, body, detach, |preview| previewed(preview, version)).await
}

/// Cancels the active plan so that `body` can replace it, and waits until every node in progress is
/// finished or reverted.
async fn cancel_active_plan(
    session: &Session,
    plan_id: Option<PlanId>,
    body: &CreatePlan,
) -> Result<(), Failure> {
    let summary: Summary = session.client.summary().await?;
    let Some(active) = summary.progress else {
        return Ok(());
    };
    // The summary has the progress of one plan, and lists any other active plans separately.
    if plan_id.is_none() && !summary.beside.is_empty() {
        let message = "`--instead` is ambiguous because several plans are active. Cancel one with `aegis-updates plan cancel PLAN`, then roll without `--instead`";
        return Err(Failure::usage(message));
    }
    let id = plan_id.unwrap_or(active.plan);
    let PlanResponse { plan, .. } = session.client.plan(&id).await?;
    check_predecessor(&plan)?;
    check_successor(session, id, body).await?;
    confirm::yes_no(session, &format!("Cancel {id} ({})?", summary.headline))?;
    // Discard the cancelled plan's exit code. The command's result is that of the new plan.
    let request = session.client.cancel_plan(&id);
    watch::post_and_watch(session, request, |_| PlanStatus::Cancelled)
        .await
        .map(drop)
}

/// Previews a plan, asks for confirmation, then creates, starts and watches it.
///
/// `describe_preview` returns the text to confirm, or the reasons that the plan cannot start. No
/// plan is created if it returns an error or the user declines.
pub(crate) async fn run_plan(
    session: &Session,
    mut body: CreatePlan,
    detach: bool,
    describe_preview: impl Fn(&Preview) -> Result<String, String>,
) -> CommandResult {
    let preview: Preview = session.client.preview_plan(&body).await?;
    if let Some(running) = find_same_roll(session, &preview).await? {
        note!(
            "{running} is already rolling this release on these nodes, with the options that it was given"
        );
        return follow(session, &running.to_string(), detach).await;
    }
    let description = describe_preview(&preview).map_err(Failure::NotConfirmed)?;
    // A script still gets its plan, whose ID and result it may read.
    let refusal = KnownRefusal::find(&preview);
    if let Some(refusal) = refusal.as_ref().filter(|_| will_ask(session)) {
        return Ok(refusal.report());
    }
    note!("{description}");
    if is_up_to_date(&preview) {
        let is_reused = |by: &&str| {
            preview
                .release_reused
                .unwrap_or_else(|| released_text::is_release_reused(by))
        };
        if let Some(by) = preview.selected_by.as_deref().filter(is_reused) {
            note!(
                "the file from {by} was reused without checking for a newer build. To roll a new build of this version, add `--url URL` or `--file FILE`"
            );
        }
        output::print_for_programs(session.globals.output, &preview);
        return Ok(Exit::Reached);
    }
    body.review = !detach && findings::can_review(session, &body).await?;
    confirm::yes_no(session, "Continue?")?;
    let Some(id) = create_and_execute(session, body, &preview, detach).await? else {
        return Ok(Exit::NeedsOperator);
    };
    if detach {
        note!("started plan {id}. To follow it, run `aegis-updates watch {id}`");
    }
    let exit = follow(session, &id, detach).await?;
    if let Some(refusal) = refusal.filter(|_| exit == Exit::PlanFailed) {
        refusal.print_advice();
    }
    Ok(exit)
}

fn will_ask(session: &Session) -> bool {
    !session.globals.yes && stdin().is_terminal()
}

/// Reports a known refusal of a plan that replaces another, before the question that cancels that one.
async fn refuse_successor(session: &Session, body: &CreatePlan) -> Result<Option<Exit>, Failure> {
    if !will_ask(session) {
        return Ok(None);
    }
    let preview: Preview = session.client.preview_plan(body).await?;
    Ok(KnownRefusal::find(&preview).map(|it| it.report()))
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
    findings::watch_and_review(session, id).await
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
            PlanRef::Named { .. } => None,
        },
        basis: preview.basis,
    };
    // Start the plan. Two outcomes leave it pending for an operator.
    let start_result = execute_when_approved(session, &execute, detach).await;
    match &start_result {
        // The plan still needs approvals.
        Ok(false) => return Ok(None),
        // Another operator edited the plan. Leave it pending, because cancelling would discard that
        // work.
        Err(Failure::Client(Error::Refused(refused))) if refused.is_revision_mismatch() => {
            note!(
                "{id} was not started because it was edited in the meantime. To review the changes, run `aegis-updates plan diff {id}`"
            );
            note!("to start it with those changes, run `aegis-updates plan execute {id}`");
            return Ok(None);
        }
        _ => {}
    }
    // After any other failure, cancel the plan so that it does not stay pending.
    if let Err(failure) = start_result {
        let cancelled = session.client.cancel_plan(&id).await;
        if cancelled.is_err() {
            note!(
                "plan {id} was created but not started. To discard it, run `aegis-updates plan cancel {id}`"
            );
        }
        return Err(failure);
    }
    Ok(Some(id))
}

/// Returns whether every selected node already runs the release.
fn is_up_to_date(preview: &Preview) -> bool {
    let mut nodes = preview.waves.iter().flatten();
    nodes.all(|node| node.already_there)
}

/// Describes the roll to version `to` for the confirmation prompt, or returns the reasons that it
/// cannot start.
pub fn previewed(preview: &Preview, to: &str) -> Result<String, String> {
    let blockers = blocking_reasons(preview);
    if !blockers.is_empty() {
        return Err(format!(
            "{to} cannot be rolled now\n  {}",
            blockers.join("\n  ")
        ));
    }
    // If a node has this exact binary but reports another version, the requested version is wrong.
    let mut nodes = preview.waves.iter().flatten();
    let reports_other_version = |node: &&PreviewNode| {
        node.running
            .as_deref()
            .is_some_and(|running_version| !version::is_same(running_version, to))
    };
    if let Some(mismatched) = nodes.find(|node| node.already_there && reports_other_version(node)) {
        let (node, running_version) = (
            &mismatched.node,
            mismatched.running.as_deref().unwrap_or_default(),
        );
        return Err(format!(
            "this binary is not version {to}: {node} already runs it and reports version {running_version}"
        ));
    }
    if is_up_to_date(preview) {
        return Ok(format!(
            "nothing to do: all selected nodes already run {to}"
        ));
    }
    let duration = format_duration(preview.takes_ms);
    let to = preview.version.as_deref().unwrap_or(to);
    let release = describe_release(preview)
        .map(|text| text + "\n")
        .unwrap_or_default();
    let description = format!(
        "{release}Roll {}; takes about {duration}",
        description(preview, to)
    );
    Ok(with_warnings(
        super::forecast::describe_clients(preview) + &description,
        &preview.cautions,
    ))
}

/// States which file the plan would install, and why that one.
pub(crate) fn describe_release(preview: &Preview) -> Option<String> {
    let (url, sha256) = (preview.binary_url.as_deref()?, preview.sha256?);
    let url = url.split('#').next().unwrap_or(url);
    let file = match (preview.archive_sha256, &preview.binary_path) {
        (None, _) => format!("binary {}", sha256.short()),
        (Some(archive), None) => {
            format!("binary {} in archive {}", sha256.short(), archive.short())
        }
        (Some(archive), Some(path)) => format!(
            "binary {path} ({}) in archive {}",
            sha256.short(),
            archive.short()
        ),
    };
    Some(format!(
        "Release: {file} from {url}\n  selected by {}",
        preview.selected_by.as_deref()?
    ))
}

/// Formats the old and new versions, the release's size, and the nodes in update order.
fn description(preview: &Preview, to: &str) -> String {
    let nodes: Vec<_> = preview.waves.iter().flatten().collect();
    let (up_to_date, to_update): (Vec<&PreviewNode>, Vec<_>) =
        nodes.iter().partition(|node| node.already_there);
    let running: BTreeSet<_> = to_update
        .iter()
        .filter_map(|node| node.running.as_deref())
        .collect();
    let running = running.into_iter().collect::<Vec<_>>().join(" and ");
    let names: Vec<&str> = to_update.iter().map(|node| node.node.as_str()).collect();
    let bytes = to_update.iter().find_map(|node| node.artifact_bytes);
    let size = bytes.map_or_else(String::new, |_| format!(" ({})", output::size(&bytes)));
    let up_to_date = match up_to_date.len() {
        0 => String::new(),
        count => format!("; {count} of {} nodes already up to date", nodes.len()),
    };
    let from = if running.is_empty() {
        String::new()
    } else {
        format!("{running} → ")
    };
    let nodes = format_names(&names);
    let pace = describe_pace(preview);
    format!("{from}{to}{size}, {pace}: {nodes}{up_to_date}")
}

/// Describes how many nodes are updated at a time.
pub(crate) fn describe_pace(preview: &Preview) -> String {
    match preview.waves.as_slice() {
        [wave] if wave.len() > 1 => "all at once".to_owned(),
        [first, ..] if first.len() > 1 => format!("in {} waves", preview.waves.len()),
        _ => "one node at a time".to_owned(),
    }
}

/// Returns every reason that the previewed plan cannot start now, with remedies.
pub(crate) fn blocking_reasons(preview: &Preview) -> Vec<String> {
    describe_obstacles(preview, None)
}

/// Formats the obstacles to a previewed plan, which replaces the `superseded` plan if one is given.
fn describe_obstacles(preview: &Preview, superseded: Option<PlanId>) -> Vec<String> {
    let (mut reasons, mut gates) = (Vec::new(), [].as_slice());
    let rejection = preview.refused.as_ref();
    for obstacle in find_obstacles(rejection, &preview.waves, &preview.blocked, superseded) {
        match obstacle {
            Obstacle::Rejected(refused) => {
                return vec![format!("{refused}\n  help: {}", refused.remedy)];
            }
            Obstacle::Unfetchable { nodes, why } => reasons.push(format!(
                "{} cannot stage the release: {why}",
                format_names(&nodes)
            )),
            Obstacle::Blocked(blocked) => gates = blocked,
        }
    }
    let mut nodes = preview.waves.iter().flatten();
    if nodes.any(|node| node.has_origin_error()) {
        reasons.push(
            "if the hosts cannot reach the server, upload the release with `aegis-updates roll VERSION --file FILE`, or import \
             signed releases with `aegis-updates release archive import ARCHIVE`"
                .to_owned(),
        );
    }
    // A hold is an operator's temporary block on updates, so explain how to release it.
    reasons.extend(gates.iter().map(|blocked| match blocked.gate {
        Gate::Hold => format!(
            "{}\n  to release your hold, run `aegis-updates cluster release-hold`. Add `--all` to release other operators' holds too",
            blocked.detail
        ),
        _ => blocked.detail.clone(),
    }));
    reasons
}

/// Starts a plan, first waiting for approvals if it needs them. Returns `false` if the command
/// stopped waiting and the plan is still pending.
pub(crate) async fn execute_when_approved(
    session: &Session,
    body: &Execute,
    detach: bool,
) -> Result<bool, Failure> {
    loop {
        match execute(session, body).await {
            Err(Failure::Client(Error::Refused(refused))) if refused.is_not_approved() => {
                if !approval::wait_for_approval(session, &body.plan_id, &refused, detach).await? {
                    return Ok(false);
                }
            }
            result => return result.map(|()| true),
        }
    }
}

/// Sends the request that starts a plan. It uses a derived idempotency key, because the create
/// request has already used the one from `--idempotency-key`.
async fn execute(session: &Session, body: &Execute) -> Result<(), Failure> {
    let key = session.globals.idempotency_key.as_ref();
    let key = key.map(|key| format!("{key}-execute"));
    let client = &session.client;
    client.execute_plan(body, key).await?;
    Ok(())
}

/// Prepends a wrapped `warning:` line to `text` for each warning.
pub(crate) fn with_warnings(text: String, cautions: &[String]) -> String {
    let caution = |caution: &String| {
        let lines = wrapped(&format!("warning: {caution}"), WIDTH, "    ");
        lines.join("\n") + "\n"
    };
    cautions.iter().map(caution).collect::<String>() + &text
}
