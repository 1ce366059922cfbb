//! Plans: make, look, steer.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde::Serialize;

use super::args::Format;
use super::data_policy::{self, DataArgs};
use super::edit::{self, EditArgs};
use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::preview::preview;
use super::roll::Release;
use super::{Done, Session, approval, confirm, roll, rollback, status, watch};
use crate::api::Nothing;
use crate::api::cluster::Cluster;
use crate::api::plan::{Direction, NodeStatus, Plan, PlanNode, PlanStatus};
use crate::api::plans::{Execute, PlanWritten, Plans, Resume, ShownPlan, Written};
use crate::base::digest::Digest;
use crate::base::ids::PlanId;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Plans
    #[command(subcommand)]
    Plan(PlanVerb),
}

#[derive(Debug, Subcommand)]
pub enum PlanVerb {
    /// Make a plan; nothing runs until it is executed
    Create {
        #[command(flatten)]
        release: Box<Release>,
        /// Only preview it
        #[arg(long)]
        dry_run: bool,
    },
    /// What a plan like this would meet now; changes nothing
    Preview {
        #[command(flatten)]
        release: Box<Release>,
        /// Also play it against the cluster as it is, with one thing going wrong each time, and say how it ends
        #[arg(long)]
        simulate: bool,
        /// Also try the release on a copy of each node's data. This runs as a plan that restarts no node
        #[arg(long, conflicts_with_all = ["simulate", "skip_rehearsal"])]
        rehearse: bool,
    },
    /// Plans, newest first
    List {
        /// Only those in this status, as in Completed
        #[arg(long)]
        status: Option<String>,
        /// How many; 100 where absent, 1000 at most
        #[arg(long)]
        limit: Option<usize>,
    },
    /// One plan and its nodes
    Show { plan: String },
    /// Say yes to a plan that somebody else made, signed with your own key
    Approve {
        plan: String,
        /// Your private key; your token has its public half
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
    /// Run a plan that waits
    Execute(ExecuteArgs),
    /// Follow a plan until it ends or needs somebody
    Watch { plan: String },
    /// What a plan waits for, and what would help
    Explain { plan: String },
    /// No further node is taken; the one in hand is put back or finished
    Pause {
        /// The live one where absent
        plan: Option<String>,
    },
    /// Correct where a plan's release comes from, or give its nodes more time, also the one in hand
    #[command(mut_args(|flag| flag.hide(false)))]
    Edit(Box<EditArgs>),
    /// What was edited in a plan since it was made, or in what two plans differ
    Diff { plan: String, other: Option<String> },
    /// Have a plan go on although a gate is shut, one of: outsiders, previous_wave, window, snapshot. Needs --reason
    Override {
        plan: String,
        gate: String,
        /// Heed it again
        #[arg(long)]
        withdraw: bool,
    },
    /// Let a paused plan go on, and follow it to its end
    Resume {
        /// The live one where absent
        plan: Option<String>,
        /// Go on as it was planned
        #[arg(long, conflicts_with = "rollback")]
        forward: bool,
        /// Go back to the old one
        #[arg(long)]
        rollback: bool,
        /// Do not follow it
        #[arg(long)]
        detach: bool,
    },
    /// End a plan, and follow it to its end: a node in hand is put back or finished, no other is taken
    Cancel {
        /// The live one where absent
        plan: Option<String>,
        /// Do not follow it
        #[arg(long)]
        detach: bool,
    },
    /// Roll an update that ended half way to the nodes that are left, as it was asked for
    Continue {
        /// The newest where absent
        plan: Option<String>,
        #[command(flatten)]
        data: DataArgs,
    },
    /// Cancel a plan, and roll another release to its nodes, in the same way unless you say otherwise
    Supersede {
        plan: PlanId,
        #[command(flatten)]
        release: Box<Release>,
    },
    /// Take back what a plan did: every node returns to what it ran before
    Rollback {
        plan: String,
        #[command(flatten)]
        data: DataArgs,
    },
}

#[derive(Debug, Args)]
pub struct ExecuteArgs {
    plan: String,
    /// Refused when the plan was changed since this revision
    #[arg(long)]
    revision: Option<u64>,
    /// Refused when the nodes, or what they run, have changed since the preview whose JSON has this `basis`
    #[arg(long)]
    basis: Option<Digest>,
    /// Follow it to its end
    #[arg(long)]
    watch: bool,
    /// As without it; for those who type it with `roll`
    #[arg(long, hide = true, conflicts_with = "watch")]
    detach: bool,
}

/// Of more, only those of which there is something to say.
const NODES_SHOWN: usize = 30;
const PLANS: &[Column<Plan>] = columns![Plan:
    "PLAN" id, "KIND" kind, "VERSION" version, "STATUS" status, "CREATED" created_at, "BY" creator,
];
const PLAN: &[Column<Plan>] = columns![Plan:
    "plan" id, "kind" kind, "version" version, "status" status, "detail" detail,
    "paused from" paused_from, "takes back" takes_back, "url" binary_url, "sha256" sha256,
    "revision" revision, "created" created_at, "by" creator, "approved by" approved_by,
    "ended" ended_at, "mixed" mixed, "point of no return" point_of_no_return, "snapshot" snapshot,
    "next" next,
];
const PLAN_NODES: &[Column<PlanNode>] = columns![PlanNode:
    "NODE" node, "STATUS" status, "STEP" step, "VERSION" version, "HEALTHY" healthy,
    "IN HAND" in_hand, "CLASS" class, "DETAIL" detail,
];

pub async fn run(session: &Session, Verbs::Plan(verb): Verbs) -> Done {
    match verb {
        PlanVerb::Create { release, dry_run } => {
            let body = release.asked(session).await?;
            if dry_run {
                return preview(session, &body, false).await;
            }
            let answer = session.client.post("/plan", &body).await?;
            print_written(session, &answer);
            Ok(Exit::Reached)
        }
        PlanVerb::Preview {
            release,
            rehearse: true,
            ..
        } => data_policy::rehearse(session, release.asked(session).await?).await,
        PlanVerb::Preview {
            release, simulate, ..
        } => preview(session, &release.asked(session).await?, simulate).await,
        PlanVerb::List { status, limit } => list(session, status, limit).await,
        PlanVerb::Show { plan } => {
            let answer: ShownPlan = session.client.get(&format!("/plans/{plan}")).await?;
            print_shown(session, &answer);
            Ok(Exit::Reached)
        }
        PlanVerb::Approve { plan, key } => approval::approve(session, &plan, &key).await,
        PlanVerb::Execute(args) => execute(session, args).await,
        PlanVerb::Watch { plan } => watch::watch(session, &plan, PlanStatus::Completed).await,
        PlanVerb::Explain { plan } => status::explain(session, Some(plan)).await,
        PlanVerb::Pause { plan } => {
            act(session, &meant(session, plan).await?, "pause", &Nothing {}).await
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
        } => pass(session, &plan, &gate, withdraw).await,
        PlanVerb::Resume {
            plan,
            forward,
            rollback,
            detach,
        } => {
            let forward = forward.then_some(Direction::Forward);
            let direction = forward.or(rollback.then_some(Direction::Rollback));
            resume(session, &meant(session, plan).await?, direction, detach).await
        }
        PlanVerb::Cancel { plan, detach } => {
            let plan = meant(session, plan).await?;
            confirm::agree(session, &format!("Cancel plan {plan}?"))?;
            if detach {
                return act(session, &plan, "cancel", &Nothing {}).await;
            }
            let path = format!("/plans/{plan}/cancel");
            watch::act(session, &path, &Nothing {}, |_| PlanStatus::Cancelled).await
        }
        PlanVerb::Continue { plan, data } => {
            roll::go_on(session, &meant(session, plan).await?, data).await
        }
        PlanVerb::Supersede { plan, release } => roll::supersede(session, plan, *release).await,
        PlanVerb::Rollback { plan, data } => rollback::rollback(session, Some(plan), data).await,
    }
}

async fn execute(session: &Session, args: ExecuteArgs) -> Done {
    let body = Execute {
        plan_id: args.plan,
        revision: args.revision,
        basis: args.basis,
    };
    let answer = session.client.post("/execute", &body).await?;
    if args.watch {
        return watch::watch(session, &body.plan_id, PlanStatus::Completed).await;
    }
    print_written(session, &answer);
    Ok(Exit::Reached)
}

async fn pass(session: &Session, plan: &str, gate: &str, withdraw: bool) -> Done {
    if withdraw {
        let path = format!("/plans/{plan}/overrides/{gate}");
        session.client.delete::<PlanWritten>(&path).await?;
        return status::status(session).await;
    }
    if session.globals.reason.is_none() {
        return Err(Failure::usage("going on past a gate needs --reason"));
    }
    act(session, plan, &format!("overrides/{gate}"), &Nothing {}).await
}

/// `whole` is what programs get.
pub fn print(session: &Session, whole: &impl Serialize, plan: &Plan) {
    let format = session.globals.output;
    output::fields(format, whole, plan, PLAN);
    if format == Format::Table && !plan.nodes.is_empty() {
        output::line("");
        let is_calm = |node: &PlanNode| {
            let rests = matches!(
                node.status,
                NodeStatus::Pending | NodeStatus::Staged | NodeStatus::Updated
            );
            plan.nodes.len() > NODES_SHOWN && rests && node.healthy == Some(true)
        };
        let (calm, others): (Vec<_>, Vec<_>) = plan.nodes.iter().cloned().partition(is_calm);
        output::rows(format, whole, &others, PLAN_NODES);
        data_policy::notes(plan)
            .iter()
            .for_each(|line| output::line(line));
        if !calm.is_empty() {
            let done = calm
                .iter()
                .filter(|node| node.status == NodeStatus::Updated)
                .count();
            output::line(&format!(
                " the others are healthy: {done} updated, {} not; `-o json` has each",
                calm.len() - done
            ));
        }
    }
}

pub fn print_shown(session: &Session, answer: &ShownPlan) {
    print(session, answer, &answer.plan);
    output::note_age(answer.stale_ms);
}

pub fn print_written(session: &Session, answer: &PlanWritten) {
    const ID: &[Column<PlanId>] = &[("plan", |id| output::cell(id))];
    match &answer.plan {
        Written::Whole(plan) => print(session, answer, plan),
        Written::Named { id } => output::fields(session.globals.output, answer, id, ID),
    }
}

pub async fn resume(
    session: &Session,
    plan: &str,
    direction: Option<Direction>,
    detach: bool,
) -> Done {
    let body = Resume { direction };
    if detach {
        return act(session, plan, "resume", &body).await;
    }
    let path = format!("/plans/{plan}/resume");
    let asked = |answer: &PlanWritten| match &answer.plan {
        Written::Whole(plan) if plan.status == PlanStatus::RollingBack => PlanStatus::RolledBack,
        _ => PlanStatus::Completed,
    };
    watch::act(session, &path, &body, asked).await
}

pub async fn act(session: &Session, plan: &str, verb: &str, body: &impl Serialize) -> Done {
    let path = format!("/plans/{plan}/{verb}");
    afterwards(session, &session.client.post(&path, body).await?).await
}

/// Whoever reads it wants to know where the cluster stands now; a program gets the plan.
pub async fn afterwards(session: &Session, answer: &PlanWritten) -> Done {
    if session.globals.output == Format::Table {
        return status::status(session).await;
    }
    print_written(session, answer);
    Ok(Exit::Reached)
}

async fn list(session: &Session, status: Option<String>, limit: Option<usize>) -> Done {
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.append_pair("limit", &limit.unwrap_or(100).to_string());
    if let Some(status) = status {
        query.append_pair("status", &status);
    }
    let path = format!("/plans?{}", query.finish());
    let answer: Plans = session.client.get(&path).await?;
    output::rows(session.globals.output, &answer, &answer.plans, PLANS);
    output::note_age(answer.stale_ms);
    Ok(Exit::Reached)
}

/// The plan that somebody means who names none: the live one, else the newest.
pub async fn meant(session: &Session, named: Option<String>) -> Result<String, Failure> {
    if let Some(named) = named {
        return Ok(named);
    }
    let cluster: Cluster = session.client.get("/cluster").await?;
    if let [_, _, ..] = cluster.live_plans[..] {
        let live = output::cell(&cluster.live_plans);
        return Err(Failure::usage(format!(
            "several plans are live, say which: {live}"
        )));
    }
    let plan = current(session, &cluster).await?;
    let id = plan.map(|plan| plan.id.to_string());
    id.ok_or_else(|| Failure::usage("there is no plan yet; `roll` makes one"))
}

/// The live plan, else the newest; `None` where there is none.
pub async fn current(session: &Session, cluster: &Cluster) -> Result<Option<Plan>, Failure> {
    if let Some(live) = cluster.live_plans.first() {
        let answer: ShownPlan = session.client.get(&format!("/plans/{live}")).await?;
        return Ok(Some(answer.plan));
    }
    let answer: Plans = session.client.get("/plans?limit=1").await?;
    Ok(answer.plans.into_iter().next())
}
