//! `node drain` and `node undrain`, which take a node out of rotation for host maintenance and
//! return it. A drain runs as a plan, so the usual safety checks apply.

use std::time::Duration;

use aegis_updates_api::client::Error;
use aegis_updates_api::derive_request::strategy_json;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::nodes::Undrain;
use aegis_updates_api::plan::PlanStatus;
use aegis_updates_api::plans::{CreatePlan, Preview};
use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::plans::spec::Kind;
use clap::Args;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::exit::{Exit, Failure, with_remedy};
use crate::follow::watch;
use crate::options::node_name;
use crate::options::strategy::StrategyArgs;
use crate::output::term::note;
use crate::output::wrap::with_warnings;
use crate::plan_flow::prompt::blockers;
use crate::plan_flow::run::run_plan;
use crate::plan_lookup::active_or_newest;
use crate::session::{CommandResult, Session};

/// Interval between attempts with `--wait`.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The HTTP status returned if another plan started first.
const CONFLICT: u16 = 409;

#[derive(Debug, Args)]
pub struct DrainArgs {
    /// Node to drain
    #[arg(value_parser = node_name::as_text)]
    node: String,
    /// Return the node to service automatically after this long
    ///
    /// If the node is already drained, the time counts from now.
    #[arg(long = "for", default_value = "2h", value_name = "DURATION")]
    lasts: Millis,
    /// Wait until the cluster can tolerate losing the node (requires --yes)
    ///
    /// Intended for scripts. If several hosts request a drain at once, one gets it and the others
    /// keep waiting. After --timeout, the command exits with status 3.
    #[arg(long)]
    wait: bool,
    /// Proceed even if stopping the database would lose data in these models
    ///
    /// Takes the same comma-separated list as `restart --accept-loss`. It does not change a drain
    /// that is in progress.
    #[arg(long, value_name = "MODEL", value_delimiter = ',')]
    accept_loss: Vec<String>,
    #[command(flatten)]
    strategy: StrategyArgs,
}

/// Drains a node and follows the plan until the node is out of rotation. With `--wait`, retries
/// until the drain can start.
pub(crate) async fn drain(session: &Session, args: DrainArgs) -> CommandResult {
    let message =
        "draining a node requires `--reason TEXT`, which tells other operators why it is drained";
    session.require_reason(message)?;
    let (node, duration) = (args.node, args.lasts);
    // Draining a drained node resets its deadline. With `--wait`, the existing drain may belong to
    // another caller, so leave it unchanged.
    if !args.wait && is_drained(session, &node).await? {
        // An undrain with a delay only moves the deadline.
        let after = Some(duration.to_string());
        session
            .client
            .undrain_node_after(&node, &Undrain { after })
            .await?;
        note!(
            "{node} will stay drained for another {}",
            format_duration(duration.0)
        );
        return Ok(Exit::Reached);
    }
    let mut body = drain_request(&node, duration, strategy_json(&args.strategy));
    body.accept_loss = args.accept_loss;
    let describe = |preview: &Preview| describe_preview(preview, &node, duration);
    if !args.wait {
        // `false`: do not detach, but follow the plan until the node is drained.
        return run_plan(session, body, false, describe).await;
    }
    if !session.globals.yes {
        return Err(Failure::usage(
            "`--wait` cannot ask for confirmation; add `--yes`",
        ));
    }
    let started = Instant::now();
    // Fail now if the node does not exist, instead of waiting indefinitely.
    session.client.node(&node).await?;
    let mut last_reason = None;
    loop {
        // Retry if a safety check blocks the preview (`CannotStart`) or another plan started
        // first. `false`: do not detach.
        let (why, remedy) = match run_plan(session, body.clone(), false, describe).await {
            Err(Failure::CannotStart { why, remedy }) => (why, remedy),
            Err(Failure::Client(Error::Refused(refused))) if refused.status == CONFLICT => {
                (refused.body.to_string(), String::new())
            }
            outcome => return outcome,
        };
        if let Some(timeout) = session.globals.timeout
            && started.elapsed() >= timeout.as_duration()
        {
            let why = format!("{node} was not drained within {timeout}: {why}");
            return Err(Failure::CannotStart { why, remedy });
        }
        let why = with_remedy(why, &remedy);
        if last_reason.as_ref() != Some(&why) {
            note!("waiting: {why}");
        }
        last_reason = Some(why);
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns whether the current plan is a drain of this node that has not ended.
async fn is_drained(session: &Session, node: &str) -> Result<bool, Failure> {
    let cluster = session.client.cluster().await?;
    let current = active_or_newest(session, &cluster).await?;
    let drain = current.filter(|plan| plan.kind == Kind::Drain && plan.ended_at.is_none());
    Ok(drain.is_some_and(|plan| {
        plan.nodes
            .iter()
            .any(|plan_node| plan_node.node.as_str() == node)
    }))
}

/// Builds the plan request for a drain.
pub(crate) fn drain_request(node: &str, duration: Millis, strategy: Value) -> CreatePlan {
    CreatePlan {
        nodes: Some(NodeRef::names([node])),
        ttl: Some(duration.to_string()),
        strategy: Some(strategy),
        ..CreatePlan::new(Kind::Drain)
    }
}

/// Describes the drain for the confirmation prompt, or returns the reasons that it cannot start.
fn describe_preview(preview: &Preview, node: &str, duration: Millis) -> Result<String, Failure> {
    blockers(preview, None).check(&format!("{node} cannot be drained now"))?;
    let description = format!("Drain {node} for up to {}", format_duration(duration.0));
    Ok(with_warnings(description, &preview.cautions))
}

/// Ends a drain and follows the plan until the node is back in rotation.
pub(crate) async fn undrain(session: &Session, node: &str) -> CommandResult {
    let request = session.client.undrain_node(node);
    watch::post_and_watch(session, request, |_| PlanStatus::Completed).await
}
