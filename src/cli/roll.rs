//! The verbs of an ordinary day, and `roll`: preview, ask, create, execute, watch.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::args::Format;
use super::chosen::Chosen;
use super::data_policy::DataArgs;
use super::exit::{Exit, Failure};
use super::output;
use super::restart::{RestartArgs, restart};
use super::rollback::{self, RollbackArgs};
use super::say::note;
use super::status::{WIDTH, wrapped};
use super::strategy::ReleaseStrategyArgs;
use super::{Done, Session, approval, confirm, plan, sent, watch};
use crate::api::Nothing;
use crate::api::again::given;
use crate::api::plan::PlanStatus;
use crate::api::plans::{CreatePlan, Execute, PlanWritten, Preview, ShownPlan, Written};
use crate::api::summary::{Summary, Verdict};
use crate::base::duration::told;
use crate::base::ids::{NodeName, PlanId};
use crate::base::text::few;
use crate::client::Error;
use crate::control::service::PreviewNode;
use crate::plans::gates::Gate;
use crate::plans::spec::Kind;
use crate::plans::version;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Bring a release to every node, one after the other, and watch it
    Roll(Box<RollArgs>),
    /// Start every database anew, one after the other, with its newest settings
    Restart(Box<RestartArgs>),
    /// Take an update back: every node returns to what it ran before
    Rollback(RollbackArgs),
}

/// What a new plan is about.
#[derive(Debug, Args)]
pub struct Release {
    /// The version that the new binary says of itself, as 1.2.3 or v1.2.3
    version: String,
    /// Where every node gets it; absent: as it was uploaded or rolled before, or from the release source
    #[arg(long)]
    url: Option<String>,
    /// What must arrive: the digits, or the line, that sha256sum prints; absent: what SHA256SUMS beside the file says
    #[arg(long)]
    sha256: Option<String>,
    /// A program on this machine, or an archive with it: it is sent to a member, and every node takes it from there
    #[arg(long, conflicts_with_all = ["url", "sha256"])]
    file: Option<PathBuf>,
    /// It changes the form of the data: each node's are copied before, and go back with the program
    #[arg(long)]
    back_up_data: bool,
    /// It changes the data for good, and they are not copied: once the first node restarts, nothing goes back
    #[arg(long, conflicts_with = "back_up_data")]
    irreversible: bool,
    #[command(flatten)]
    chosen: Chosen,
    #[command(flatten)]
    strategy: ReleaseStrategyArgs,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Debug, Args)]
pub struct RollArgs {
    #[command(flatten)]
    release: Release,
    /// In place of the plan that runs now, which is cancelled first
    #[arg(long)]
    instead: bool,
    /// Do not follow it to its end
    #[arg(long)]
    detach: bool,
}

impl Release {
    /// As the API takes it. A file is sent before.
    pub(super) async fn asked(self, session: &Session) -> Result<CreatePlan, Failure> {
        let (url, sha256, archive_sha256) = match self.file {
            Some(file) => {
                let sent = sent::sent(session, file, &self.version).await?;
                (Some(sent.url), Some(sent.program), sent.archive)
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
            strategy: Some(given(&self.strategy)),
            ..self.data.apply_to(self.chosen.plan(Kind::Update))
        })
    }
}

pub(super) async fn run(session: &Session, verbs: Verbs) -> Done {
    match verbs {
        Verbs::Roll(args) => roll(session, *args).await,
        Verbs::Restart(args) => restart(session, *args).await,
        Verbs::Rollback(args) => rollback::run(session, args).await,
    }
}

async fn roll(session: &Session, args: RollArgs) -> Done {
    let body = args.release.asked(session).await?;
    if args.instead {
        make_way(session, None, &body).await?;
    }
    update(session, body, args.detach).await
}

/// `roll --scope`.
pub(super) async fn of_scope(session: &Session, scope: NodeName, mut args: RollArgs) -> Done {
    args.release.chosen.scope = Some(scope);
    roll(session, args).await
}

/// Another release in the place of this plan's: for its nodes and in its way, where nothing else is said.
pub(super) async fn supersede(session: &Session, id: PlanId, release: Release) -> Done {
    let ShownPlan { plan, .. } = session.client.get(&format!("/plans/{id}")).await?;
    let body = release.asked(session).await?.in_place_of(&plan);
    if plan.status == PlanStatus::Pending {
        check_successor(session, id, &body, false).await?;
        confirm::agree(session, &format!("Cancel {id}, which has not begun?"))?;
        let path = format!("/plans/{id}/cancel");
        let _: PlanWritten = session.client.post(&path, &Nothing {}).await?;
    } else {
        make_way(session, Some(id), &body).await?;
    }
    update(session, body, false).await
}

/// What is wrong with the new one is found out before anything is cancelled.
async fn check_successor(
    session: &Session,
    id: PlanId,
    body: &CreatePlan,
    is_live: bool,
) -> Result<(), Failure> {
    let mut preview: Preview = session.client.preview("/plans/preview", body).await?;
    preview
        .refused
        .take_if(|refused| is_live && refused.code == "plan_live");
    match problems(&preview).first() {
        Some(problem) => Err(Failure::NotConfirmed(format!("{id} goes on\n  {problem}"))),
        None => Ok(()),
    }
}

/// An update that has ended is rolled again as it was asked for. Nodes that run its release are left alone.
pub(super) async fn go_on(session: &Session, id: &str, data: DataArgs) -> Done {
    let ShownPlan { plan, .. } = session.client.get(&format!("/plans/{id}")).await?;
    if plan.kind != Kind::Update || plan.ended_at.is_none() {
        return Err(Failure::usage(format!(
            "{id} is no update that has ended; a paused plan goes on with `aegis-updates plan resume`"
        )));
    }
    update(session, data.apply_to(CreatePlan::again(plan)), false).await
}

async fn update(session: &Session, body: CreatePlan, detach: bool) -> Done {
    let version = body.version.clone().unwrap_or_default();
    let version = version.trim_start_matches(['v', 'V']);
    carry_out(session, body, detach, |preview| previewed(preview, version)).await
}

/// What runs now ends, and every node in hand is put back or finished.
async fn make_way(
    session: &Session,
    named: Option<PlanId>,
    body: &CreatePlan,
) -> Result<(), Failure> {
    let summary: Summary = session.client.get("/summary").await?;
    let Some(running) = summary.progress else {
        return Ok(());
    };
    if named.is_none() && !summary.beside.is_empty() {
        let what = "several plans are live, say which: `aegis-updates plan supersede PLAN VERSION`";
        return Err(Failure::usage(what));
    }
    let id = named.unwrap_or(running.plan);
    check_successor(session, id, body, true).await?;
    if summary.verdict == Verdict::Maintenance {
        let what = format!(
            "somebody works on a host ({}); once that is done: `aegis-updates node undrain NODE`",
            summary.headline
        );
        return Err(Failure::NotConfirmed(what));
    }
    confirm::agree(session, &format!("Cancel {id} ({})?", summary.headline))?;
    let path = format!("/plans/{id}/cancel");
    // Its own end is no answer to what was asked.
    watch::act(session, &path, &Nothing {}, |_| PlanStatus::Cancelled)
        .await
        .map(drop)
}

/// Preview, ask, create, execute, watch. Whoever says no, or is told no, leaves no plan behind.
pub(super) async fn carry_out(
    session: &Session,
    body: CreatePlan,
    detach: bool,
    previewed: impl Fn(&Preview) -> Result<String, String>,
) -> Done {
    let preview: Preview = session.client.preview("/plans/preview", &body).await?;
    let way = previewed(&preview).map_err(Failure::NotConfirmed)?;
    note!("{way}");
    if is_done(&preview) {
        return Ok(Exit::Reached);
    }
    confirm::agree(session, "Go on?")?;
    let Some(id) = create_and_execute(session, body, &preview, detach).await? else {
        return Ok(Exit::NeedsOperator);
    };
    if detach {
        note!("plan {id} runs: `aegis-updates watch {id}`");
        // A program reads it as it is now that it has begun.
        if session.globals.output != Format::Table {
            let shown: ShownPlan = session.client.get(&format!("/plans/{id}")).await?;
            plan::print_shown(session, &shown);
        }
        return Ok(Exit::Reached);
    }
    watch::watch(session, &id, PlanStatus::Completed).await
}

/// Returns the plan's id, or `None` if the plan is left pending for an operator.
pub(super) async fn create_and_execute(
    session: &Session,
    mut body: CreatePlan,
    preview: &Preview,
    detach: bool,
) -> Result<Option<String>, Failure> {
    // What a web server says may have changed since.
    body.sha256 = preview.sha256.map(|sha256| sha256.to_string());
    body.archive_sha256 = preview.archive_sha256.map(|sha256| sha256.to_string());
    let created: PlanWritten = session.client.post("/plan", &body).await?;
    let id = created.plan.id().to_string();
    let execute = Execute {
        plan_id: id.clone(),
        revision: match &created.plan {
            Written::Whole(plan) => Some(plan.revision),
            Written::Named { .. } => None,
        },
        basis: preview.basis,
    };
    let begun = begin(session, &execute, detach).await;
    match &begun {
        Ok(false) => return Ok(None),
        // It is a colleague's work, too, by now.
        Err(Failure::Client(Error::Refused(refused))) if refused.is_outdated() => {
            note!("{id} was edited meanwhile, and is not begun: `aegis-updates plan diff {id}`");
            note!("to begin it as it is now: `aegis-updates plan execute {id}`");
            return Ok(None);
        }
        _ => {}
    }
    if let Err(failure) = begun {
        let path = format!("/plans/{id}/cancel");
        let cancelled = session.client.post::<PlanWritten>(&path, &Nothing {}).await;
        if cancelled.is_err() {
            note!("plan {id} was made and not started: `aegis-updates plan cancel {id}`");
        }
        return Err(failure);
    }
    Ok(Some(id))
}

fn is_done(preview: &Preview) -> bool {
    let mut nodes = preview.waves.iter().flatten();
    nodes.all(|node| node.already_there)
}

/// What would happen, or why nothing should.
pub fn previewed(preview: &Preview, to: &str) -> Result<String, String> {
    let red = problems(preview);
    if !red.is_empty() {
        return Err(format!("{to} cannot be rolled now\n  {}", red.join("\n  ")));
    }
    let mut nodes = preview.waves.iter().flatten();
    let is_other = |node: &&PreviewNode| {
        node.running
            .as_deref()
            .is_some_and(|runs| !version::same(runs, to))
    };
    if let Some(other) = nodes.find(|node| node.already_there && is_other(node)) {
        let (node, runs) = (&other.node, other.running.as_deref().unwrap_or_default());
        return Err(format!(
            "this file is not {to}: {node} runs it, and says {runs}"
        ));
    }
    if is_done(preview) {
        return Ok(format!(
            "every node runs {to} already, of those that were asked for: nothing is to be done"
        ));
    }
    let takes = told(preview.takes_ms);
    let way = format!("{}; about {takes}", way(preview, to));
    Ok(with_cautions(way, &preview.cautions))
}

/// From where to where, and in which order.
fn way(preview: &Preview, to: &str) -> String {
    let nodes: Vec<_> = preview.waves.iter().flatten().collect();
    let (there, moved): (Vec<&PreviewNode>, Vec<_>) =
        nodes.iter().partition(|node| node.already_there);
    let running: BTreeSet<_> = moved
        .iter()
        .filter_map(|node| node.running.as_deref())
        .collect();
    let running = running.into_iter().collect::<Vec<_>>().join(" and ");
    let names: Vec<&str> = moved.iter().map(|node| node.node.as_str()).collect();
    let bytes = moved.iter().find_map(|node| node.artifact_bytes);
    let size = bytes.map_or_else(String::new, |_| format!(" ({})", output::size(&bytes)));
    let there = match there.len() {
        0 => String::new(),
        count => format!("; {count} of {} nodes run it already", nodes.len()),
    };
    let from = match running.is_empty() {
        true => String::new(),
        false => format!("{running} → "),
    };
    let nodes = few(&names);
    let how = pace(preview);
    format!("{from}{to}{size}, {how}: {nodes}{there}")
}

pub(super) fn pace(preview: &Preview) -> String {
    match preview.waves.as_slice() {
        [wave] if wave.len() > 1 => "all at once".to_owned(),
        [first, ..] if first.len() > 1 => format!("in {} waves", preview.waves.len()),
        _ => "one after the other".to_owned(),
    }
}

/// Everything that speaks against it now, with what helps.
pub(super) fn problems(preview: &Preview) -> Vec<String> {
    let mut found = Vec::new();
    // What is refused runs no gate.
    if let Some(refused) = &preview.refused {
        return vec![format!("{refused}\n  help: {}", refused.remedy)];
    }
    let mut unfetched: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in preview.waves.iter().flatten() {
        if let Some(error) = &node.artifact_error {
            unfetched.entry(error).or_default().push(node.node.as_str());
        }
    }
    for (error, nodes) in &unfetched {
        found.push(format!("{} cannot get it: {error}", few(nodes)));
    }
    if !found.is_empty() {
        found.push(
            "if no web server can be reached from there, bring it: `aegis-updates roll VERSION --file FILE`, or \
             `aegis-updates release archive import COPY` for signed releases"
                .to_owned(),
        );
    }
    found.extend(preview.blocked.iter().map(|blocked| match blocked.gate {
        Gate::Hold => format!(
            "{}\n  to end that: `aegis-updates cluster release-hold`, or with --all if it is somebody else's",
            blocked.detail
        ),
        _ => blocked.detail.clone(),
    }));
    found
}

/// Executes it, as soon as others approved it where that is asked for. `false`: it still waits for that.
async fn begin(session: &Session, body: &Execute, detach: bool) -> Result<bool, Failure> {
    loop {
        match execute(session, body).await {
            Err(Failure::Client(Error::Refused(refused))) if refused.is_not_approved() => {
                if !approval::awaited(session, &body.plan_id, &refused, detach).await? {
                    return Ok(false);
                }
            }
            done => return done.map(|()| true),
        }
    }
}

/// Under a key of its own: the flag's belongs to the creation.
async fn execute(session: &Session, body: &Execute) -> Result<(), Failure> {
    let key = session.globals.idempotency_key.as_ref();
    let key = key.map(|key| format!("{key}-execute"));
    let client = &session.client;
    client
        .post_keyed::<PlanWritten>("/execute", body, key)
        .await?;
    Ok(())
}

pub(super) fn with_cautions(text: String, cautions: &[String]) -> String {
    let caution = |caution: &String| {
        let lines = wrapped(&format!("careful: {caution}"), WIDTH, "    ");
        lines.join("\n") + "\n"
    };
    cautions.iter().map(caution).collect::<String>() + &text
}
