//! The `plan` commands, which create, inspect and control plans. A plan is one update, restart,
//! drain or rollback of a set of nodes.
//!
//! A gate is a safety check that can block a plan. Staging is the download and verification of a
//! release before the node restarts. `Exit::Reached` means success.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_api::client::{Error, PlanQuery};
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plan::{Direction, NodeStatus, Plan, PlanNode, PlanStatus};
use aegis_updates_api::plans::{Execute, PlanRef, PlanResponse, PlanWriteResponse, Plans, Resume};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::released_text::explain_code;
use clap::{Args, Subcommand};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::edit::{self, EditArgs};
use super::preview::preview;
use super::roll::Release;
use super::{approval, roll, rollback, status, watch};
use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::options::data_policy;
use crate::options::data_policy::{DataArgs, RollbackDataArgs};
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Create, inspect and control plans
    #[command(subcommand)]
    Plan(PlanVerb),
}

#[derive(Debug, Subcommand)]
pub enum PlanVerb {
    /// Create a plan without starting it
    ///
    /// Start it later with `aegis-updates plan execute PLAN`.
    Create {
        #[command(flatten)]
        release: Box<Release>,
        /// Preview the plan without creating it
        #[arg(long)]
        dry_run: bool,
    },
    /// Show what a roll would do and what would block it
    ///
    /// Takes the same options as `roll` and restarts no node. Exits with status 3 if the roll could
    /// not start now.
    Preview {
        #[command(flatten)]
        release: Box<Release>,
        /// Simulate the roll with one failure per run and report each outcome
        ///
        /// The simulation uses the current cluster state and changes no node.
        #[arg(long)]
        simulate: bool,
        /// Also run the release on a copy of each node's data
        ///
        /// The rehearsal runs as a plan that restarts no node.
        #[arg(long, conflicts_with_all = ["simulate", "skip_rehearsal"])]
        rehearse: bool,
    },
    /// List plans, newest first
    List {
        /// List only plans with this status, such as Completed
        ///
        /// One of Pending, InProgress, Paused, RollingBack, Completed, Failed, RolledBack or
        /// Cancelled.
        #[arg(long)]
        status: Option<String>,
        /// List at most this many plans, up to 1000 [default: 100]
        #[arg(long, value_name = "N")]
        limit: Option<usize>,
    },
    /// Show a plan and the status of its nodes
    Show {
        /// Plan to show, such as p-7
        plan: String,
    },
    /// Approve another operator's plan by signing it with your key
    ///
    /// Shows the plan and asks for confirmation. The signature is made on this machine.
    Approve {
        /// Plan to approve
        plan: String,
        /// Sign with this private key, which must match your token's public key
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
    /// Start a pending plan
    Execute(ExecuteArgs),
    /// Follow a plan until it ends or needs an operator
    Watch {
        /// Plan to follow
        plan: String,
    },
    /// Explain what a plan is waiting for and how to unblock it
    Explain {
        /// Plan to explain
        plan: String,
    },
    /// Pause a plan
    ///
    /// A node in progress is finished or reverted first. No further node is updated until you run
    /// `aegis-updates plan resume`.
    ///
    /// With --timeout, the command waits that long for a quorum.
    Pause {
        /// Plan to pause [default: the active plan]
        plan: Option<String>,
    },
    /// Change a plan's release source or timeouts
    ///
    /// New timeouts also apply to a node that is already in progress.
    // Show the deadline flags, which other commands hide from their help.
    #[command(mut_args(|flag| flag.hide(false)))]
    Edit(Box<EditArgs>),
    /// Show a plan's edits, or compare two plans
    Diff {
        /// Plan whose edits to show, or the first plan to compare
        plan: String,
        /// Second plan to compare
        other: Option<String>,
    },
    /// Let a plan proceed past a check that blocks it (requires --reason)
    Override {
        /// Plan that the check blocks
        plan: String,
        /// Check to override: outsiders, previous_wave, window or snapshot
        ///
        /// `outsiders` waits while another node is unhealthy or unknown. `previous_wave` waits for
        /// the earlier zones. `window` waits for the update window. `snapshot` waits for the
        /// backups of --snapshot.
        #[arg(value_name = "CHECK")]
        gate: String,
        /// Remove the override and enforce the check again
        #[arg(long)]
        withdraw: bool,
    },
    /// Resume a paused plan and follow it to its end
    Resume {
        /// Plan to resume [default: the active plan]
        plan: Option<String>,
        /// Continue the update as planned
        #[arg(long, conflicts_with = "rollback")]
        forward: bool,
        /// Roll back to the previous release instead
        #[arg(long)]
        rollback: bool,
        /// Exit without waiting for the plan to finish
        #[arg(long)]
        detach: bool,
    },
    /// Cancel a plan and wait for it to end
    ///
    /// A node in progress is finished or reverted first, and no further node is updated. Updated
    /// nodes keep the new release. To revert them too, use `aegis-updates rollback`.
    Cancel {
        /// Plan to cancel [default: the active plan]
        plan: Option<String>,
        /// Exit without waiting for the plan to end
        #[arg(long)]
        detach: bool,
    },
    /// Update the nodes that an ended plan did not reach
    ///
    /// Creates a new plan with the same release and options. Nodes that already run the release are
    /// not restarted.
    Continue {
        /// Plan to continue [default: the newest plan]
        plan: Option<String>,
        #[command(flatten)]
        data: DataArgs,
    },
    /// Cancel a plan and roll another release to its nodes
    ///
    /// The new plan inherits the old plan's nodes and options unless you override them.
    Supersede {
        /// Plan to replace
        plan: PlanId,
        #[command(flatten)]
        release: Box<Release>,
    },
    /// Roll back a plan, returning each node to its previous release
    Rollback {
        /// Plan to roll back
        plan: String,
        #[command(flatten)]
        data: RollbackDataArgs,
    },
}

#[derive(Debug, Args)]
pub struct ExecuteArgs {
    /// Plan to start
    plan: String,
    /// Start the plan only if it is still at this revision
    #[arg(long, value_name = "N")]
    revision: Option<u64>,
    /// Start the plan only if the nodes and their binaries match a preview
    ///
    /// Takes the `basis` field from the output of `aegis-updates plan preview VERSION -o json`.
    #[arg(long, value_name = "DIGEST")]
    basis: Option<Digest>,
    /// Follow the plan until it ends
    #[arg(long)]
    watch: bool,
    /// Exit without following the plan (the default; accepted as in `roll`)
    #[arg(long, hide = true, conflicts_with = "watch")]
    detach: bool,
}

/// For a plan with more nodes than this, the table omits healthy nodes that are pending, staged or
/// updated.
const MAX_LISTED_NODES: usize = 30;
const PLANS: &[Column<Plan>] = columns![Plan:
    "PLAN" id, "KIND" kind, "VERSION" version, "STATUS" status, "CREATED" created_at, "BY" creator,
];
const PLAN: &[Column<Plan>] = columns![Plan:
    "plan" id, "kind" kind, "version" version, "status" status, "failure" failure, "detail" detail as format_detail,
    "paused from" paused_from, "rollback of" takes_back, "url" binary_url, "sha256" sha256,
    "hard fork" strategy.hard_fork as format_hard_fork, "data copy" back_up_data as format_data_copy,
    "data checks" data_policy as format_data_checks, "rollback checks" rollback_data_policy as format_data_checks,
    "revision" revision, "created" created_at, "by" creator, "approved by" approved_by,
    "ended" ended_at, "mixed versions" mixed, "point of no return" point_of_no_return, "snapshot" snapshot,
    "next" next,
];
const PLAN_NODES: &[Column<PlanNode>] = columns![PlanNode:
    "NODE" node, "STATUS" status, "STEP" step, "VERSION" version, "HEALTHY" healthy,
    "IN PROGRESS" in_hand, "FAILURE" class, "DETAIL" detail,
];

fn format_detail(detail: &Option<String>) -> String {
    output::cell(&detail.as_deref().map(explain_code))
}

fn format_hard_fork(is_hard_fork: &bool) -> String {
    output::cell(&is_hard_fork.then_some("all nodes stop at once, which causes downtime"))
}

fn format_data_copy(backs_up_data: &bool) -> String {
    let text = "each node's data directory is copied before the release starts";
    output::cell(&backs_up_data.then_some(text))
}

/// Formats the flags that relax the data checks, as an approver sees them.
fn format_data_checks(policy: &Option<DataPolicy>) -> String {
    let mut lines = Vec::from_iter(policy.iter().flat_map(DataPolicy::statement_lines));
    let nodes = policy.as_ref().and_then(|it| it.accept_loss_on.as_ref());
    lines.extend(nodes.map(|nodes| format!("accept-loss-on {}", output::cell(nodes))));
    output::cell(&(!lines.is_empty()).then(|| lines.join(", ")))
}

pub async fn run(session: &Session, Verbs::Plan(verb): Verbs) -> CommandResult {
    match verb {
        PlanVerb::Create { release, dry_run } => {
            let body = release.into_request(session).await?;
            if dry_run {
                // `false`: preview without simulating failures.
                return preview(session, &body, false).await;
            }
            let response = session.client.create_plan(&body).await?;
            print_write_response(session, &response);
            Ok(Exit::Reached)
        }
        PlanVerb::Preview {
            release,
            rehearse: true,
            ..
        } => super::rehearsal::rehearse(session, release.into_request(session).await?).await,
        PlanVerb::Preview {
            release, simulate, ..
        } => preview(session, &release.into_request(session).await?, simulate).await,
        PlanVerb::List { status, limit } => list(session, status, limit).await,
        PlanVerb::Show { plan } => {
            let response: PlanResponse = session.client.plan(&plan).await?;
            print_response(session, &response);
            Ok(Exit::Reached)
        }
        PlanVerb::Approve { plan, key } => approval::approve(session, &plan, &key).await,
        PlanVerb::Execute(args) => execute(session, args).await,
        PlanVerb::Watch { plan } => watch::watch(session, &plan, PlanStatus::Completed).await,
        PlanVerb::Explain { plan } => status::explain(session, Some(plan)).await,
        PlanVerb::Pause { plan } => {
            let plan = resolve_id(session, plan).await?;
            let timeout = session.globals.timeout.map(Millis::as_duration);
            let pause = || session.client.pause_plan(&plan);
            print_outcome(session, &await_quorum(timeout, pause).await?).await
        }
        PlanVerb::Edit(args) => edit::edit(session, *args).await,
        PlanVerb::Diff { plan, other } => match other {
            Some(other) => edit::compare(session, [&plan, &other]).await,
            None => edit::edits(session, &plan).await,
        },
        PlanVerb::Override {
            plan,
            gate,
            withdraw,
        } => override_check(session, &plan, &gate, withdraw).await,
        PlanVerb::Resume {
            plan,
            forward,
            rollback,
            detach,
        } => {
            let forward = forward.then_some(Direction::Forward);
            let direction = forward.or(rollback.then_some(Direction::Rollback));
            resume(
                session,
                &resolve_id(session, plan).await?,
                direction,
                detach,
            )
            .await
        }
        PlanVerb::Cancel { plan, detach } => {
            let plan = resolve_id(session, plan).await?;
            confirm::yes_no(session, &format!("Cancel plan {plan}?"))?;
            if detach {
                return print_outcome(session, &session.client.cancel_plan(&plan).await?).await;
            }
            let request = session.client.cancel_plan(&plan);
            watch::post_and_watch(session, request, |_| PlanStatus::Cancelled).await
        }
        PlanVerb::Continue { plan, data } => {
            roll::continue_plan(session, &resolve_id(session, plan).await?, data).await
        }
        PlanVerb::Supersede { plan, release } => roll::supersede(session, plan, *release).await,
        PlanVerb::Rollback { plan, data } => rollback::rollback(session, Some(plan), data).await,
    }
}

async fn execute(session: &Session, args: ExecuteArgs) -> CommandResult {
    let body = Execute {
        plan_id: args.plan,
        revision: args.revision,
        basis: args.basis,
    };
    let response = session.client.execute_plan(&body, None).await?;
    if args.watch {
        return watch::watch(session, &body.plan_id, PlanStatus::Completed).await;
    }
    print_write_response(session, &response);
    Ok(Exit::Reached)
}

/// Runs `plan override`: overrides a safety check, or withdraws the override.
async fn override_check(
    session: &Session,
    plan: &str,
    gate: &str,
    withdraw: bool,
) -> CommandResult {
    if withdraw {
        session.client.remove_override(plan, gate).await?;
        return status::status(session, false).await;
    }
    session.require_reason("overriding a check requires `--reason TEXT`")?;
    print_outcome(session, &session.client.override_check(plan, gate).await?).await
}

/// Prints a plan and its nodes as tables, or `response` as JSON or YAML.
pub fn print(session: &Session, response: &impl Serialize, plan: &Plan) {
    let format = session.globals.output;
    output::print_fields(format, response, plan, PLAN);
    if format == Format::Table && !plan.nodes.is_empty() {
        output::line("");
        let is_omitted = |node: &PlanNode| {
            let is_idle = matches!(
                node.status,
                NodeStatus::Pending | NodeStatus::Staged | NodeStatus::Updated
            );
            plan.nodes.len() > MAX_LISTED_NODES && is_idle && node.healthy == Some(true)
        };
        let (omitted, listed): (Vec<_>, Vec<_>) = plan.nodes.iter().cloned().partition(is_omitted);
        output::print_rows(format, response, &listed, PLAN_NODES);
        let was_staging = |node: &PlanNode| node.status == NodeStatus::Staging;
        if plan.ended_at.is_some() && plan.nodes.iter().any(was_staging) {
            output::line(" The plan has ended. Nodes that were still staging were not changed.");
        }
        data_policy::notes(plan)
            .iter()
            .for_each(|line| output::line(line));
        if !omitted.is_empty() {
            let updated_count = omitted
                .iter()
                .filter(|node| node.status == NodeStatus::Updated)
                .count();
            output::line(&format!(
                " The other nodes are healthy: {updated_count} updated, {} not updated. Use `-o json` to list them all.",
                omitted.len() - updated_count
            ));
        }
    }
}

pub(crate) fn print_response(session: &Session, response: &PlanResponse) {
    print(session, response, &response.plan);
    output::warn_if_stale(response.stale_ms);
}

/// Prints the response to a write, which contains either the whole plan or only its ID.
pub(crate) fn print_write_response(session: &Session, response: &PlanWriteResponse) {
    const ID: &[Column<PlanId>] = &[("plan", |id| output::cell(id))];
    match &response.plan {
        PlanRef::Whole(plan) => print(session, response, plan),
        PlanRef::Named { id } => output::print_fields(session.globals.output, response, id, ID),
    }
}

/// Resumes a paused plan and, unless `detach` is set, follows it until it ends.
pub async fn resume(
    session: &Session,
    plan: &str,
    direction: Option<Direction>,
    detach: bool,
) -> CommandResult {
    let body = Resume { direction };
    if detach {
        return print_outcome(session, &session.client.resume_plan(plan, &body).await?).await;
    }
    // If the plan resumes into a rollback, finishing that rollback counts as success.
    let expected_status = |response: &PlanWriteResponse| match &response.plan {
        PlanRef::Whole(plan) if plan.status == PlanStatus::RollingBack => PlanStatus::RolledBack,
        _ => PlanStatus::Completed,
    };
    let request = session.client.resume_plan(plan, &body);
    watch::post_and_watch(session, request, expected_status).await
}

/// Prints the result of a change to a plan: the cluster's status for table output, and the plan for
/// other formats.
pub(crate) async fn print_outcome(
    session: &Session,
    response: &PlanWriteResponse,
) -> CommandResult {
    if session.globals.output == Format::Table {
        return status::status(session, false).await;
    }
    print_write_response(session, response);
    Ok(Exit::Reached)
}

async fn list(session: &Session, status: Option<String>, limit: Option<usize>) -> CommandResult {
    let query = PlanQuery {
        limit: Some(limit.unwrap_or(100)),
        status,
        cursor: None,
    };
    let response: Plans = session.client.plans(&query).await?;
    output::print_rows(session.globals.output, &response, &response.plans, PLANS);
    output::warn_if_stale(response.stale_ms);
    Ok(Exit::Reached)
}

/// Returns the given plan ID. Defaults to the active plan, or else the newest, and fails if several
/// plans are active.
pub(crate) async fn resolve_id(
    session: &Session,
    plan_id: Option<String>,
) -> Result<String, Failure> {
    if let Some(plan_id) = plan_id {
        return Ok(plan_id);
    }
    let cluster: Cluster = session.client.cluster().await?;
    if let [_, _, ..] = cluster.live_plans[..] {
        let active_ids = output::cell(&cluster.live_plans);
        return Err(Failure::usage(format!(
            "several plans are active; specify one of: {active_ids}"
        )));
    }
    let plan = active_or_newest(session, &cluster).await?;
    let id = plan.map(|plan| plan.id.to_string());
    id.ok_or_else(|| {
        Failure::usage("no plan exists yet. To create one, run `aegis-updates roll VERSION`")
    })
}

/// Repeats a request that fails for lack of a quorum, and so has changed nothing, until `timeout`.
async fn await_quorum<T, F: Future<Output = Result<T, Error>>>(
    timeout: Option<Duration>,
    request: impl Fn() -> F,
) -> Result<T, Error> {
    let started = Instant::now();
    loop {
        let result = request().await;
        let is_leaderless = matches!(&result, Err(Error::Refused(it)) if it.is_leaderless());
        if !is_leaderless || started.elapsed() >= timeout.unwrap_or_default() {
            return result;
        }
        sleep(QUORUM_POLL_INTERVAL).await;
    }
}

/// Returns the first active plan, or else the newest. Returns `None` if no plan exists.
pub(crate) async fn active_or_newest(
    session: &Session,
    cluster: &Cluster,
) -> Result<Option<Plan>, Failure> {
    if let Some(active_id) = cluster.live_plans.first() {
        let response: PlanResponse = session.client.plan(active_id).await?;
        return Ok(Some(response.plan));
    }
    let newest = PlanQuery {
        limit: Some(1),
        ..PlanQuery::default()
    };
    let response: Plans = session.client.plans(&newest).await?;
    Ok(response.plans.into_iter().next())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use aegis_updates_api::client::ErrorResponse;
    use aegis_updates_api::problem::Problem;

    use super::*;

    #[test]
    fn data_checks_are_shown_only_if_relaxed() {
        assert_eq!(format_data_checks(&None), "-");
        assert_eq!(format_data_checks(&Some(DataPolicy::recovery())), "-");
        let mut policy = DataPolicy::new(&["vault".to_owned()], true).unwrap();
        policy.accept_loss_on = Some(vec!["n2".parse().unwrap()]);
        assert_eq!(
            format_data_checks(&Some(policy)),
            "accept-loss vault, skip-rehearsal, accept-loss-on n2"
        );
    }

    #[tokio::test]
    async fn only_a_timeout_waits_and_only_for_a_quorum() {
        let hour = Some(Duration::from_secs(3_600));
        for (timeout, code, succeeds) in [
            (hour, "quorum_lost", true),
            (None, "quorum_lost", false),
            (hour, "wrong_status", false),
        ] {
            let body = Problem {
                success: false,
                error: String::new(),
                code: code.to_owned(),
                details: serde_json::Value::Null,
                remedy: String::new(),
            };
            let refusal = Cell::new(Some(Error::Refused(ErrorResponse { status: 503, body })));
            let request = || std::future::ready(refusal.take().map_or(Ok(()), Err));
            assert_eq!(
                await_quorum(timeout, request).await.is_ok(),
                succeeds,
                "{code}"
            );
        }
    }
}
