//! The `plan` commands, which create, inspect and control plans. A plan is one update, restart,
//! drain or rollback of a set of nodes.
//!
//! A gate is a safety check that can block a plan. Staging is the download and verification of a
//! release before the node restarts. `Exit::Reached` means success.

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_api::client::{Error, PlanQuery};
use aegis_updates_api::plan::{Direction, Plan, PlanStatus};
use aegis_updates_api::plans::{Execute, PlanResponse, Plans};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use clap::{Args, Subcommand};
use tokio::time::{Instant, sleep};

use super::edit::{self, EditArgs};
use super::preview::preview;
use super::roll::Release;
use super::{roll, status};
use crate::exit::Exit;
use crate::follow::watch;
use crate::options::data_policy::DataArgs;
use crate::output::plan::{print_response, print_write_response};
use crate::output::{Column, columns};
use crate::plan_control::{print_outcome, resume};
use crate::plan_flow::approval;
use crate::plan_lookup::resolve_id;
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

const PLANS: &[Column<Plan>] = columns![Plan:
    "PLAN" id, "KIND" kind, "VERSION" version, "STATUS" status, "CREATED" created_at, "BY" creator,
];

pub(crate) async fn run(session: &Session, Verbs::Plan(verb): Verbs) -> CommandResult {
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use aegis_updates_api::client::ErrorResponse;
    use aegis_updates_api::problem::Problem;

    use super::*;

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
