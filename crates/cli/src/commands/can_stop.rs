//! The `cluster can-stop` command, which checks whether a host can be taken down now. It is meant
//! for scripts that upgrade packages or kernels one host at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use aegis_updates_api::client::Error;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plans::{PlanResponse, Preview};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::gates::Gate;
use tokio::time::{Instant, sleep};

use super::drain;
use super::journal::is_transient;
use crate::exit::{Exit, Failure, with_remedy};
use crate::output::term::note;
use crate::output::wrap::with_warnings;
use crate::plan_flow::forecast::KnownRefusal;
use crate::plan_flow::prompt;
use crate::session::{CommandResult, Session};

/// Interval between checks with `--wait`. A safety check passes within seconds of its condition
/// being met.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often `--wait` asks a host that does not complete its data check.
const DATA_CHECKS_MAX: u32 = 5;

enum Verdict {
    Safe,
    /// The cluster cannot spare the node now, for this reason.
    Blocked(String),
    /// The cluster can spare the node, but its host has not confirmed that a stop keeps its data.
    MayLoseData(Box<Preview>),
}

/// Returns exit status 0 if the node can be stopped, and `Exit::Refused` (3) if the cluster cannot spare
/// it. With `wait`, retries until it can or `--timeout` expires. Waiting does not avoid a loss of data,
/// for which the status is that of the refused drain.
pub(crate) async fn can_stop(session: &Session, node: &str, wait: bool) -> CommandResult {
    let started = Instant::now();
    let mut last_message = None;
    let mut data_checks = 0;
    loop {
        let why = match judge(session, node).await {
            Ok(Verdict::Safe) => {
                note!(
                    "{node} can be stopped now. Stop only one host at a time, and check again before the next"
                );
                note!(
                    "Stopping Aegis can lose its secrets unless the node is drained: `aegis-updates node drain {node} --reason TEXT`"
                );
                return Ok(Exit::Reached);
            }
            Ok(Verdict::Blocked(why)) => why,
            Ok(Verdict::MayLoseData(preview)) => {
                data_checks += 1;
                if !wait || data_checks >= DATA_CHECKS_MAX || KnownRefusal::find(&preview).is_some()
                {
                    return report_loss(session, node, &preview).await;
                }
                "its host has not completed the data check".to_owned()
            }
            // Report an unknown node as a usage error, so that a script does not treat it as "not
            // now".
            Err(Error::Refused(refused)) if refused.status == 404 => {
                return Err(Failure::usage(refused.body.to_string()));
            }
            // The previously stopped daemon may have been the leader, or the one that this CLI
            // contacts.
            Err(error) if wait && is_transient(&error) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        let why = format!("{node} cannot be stopped safely now\n  {why}");
        if last_message.as_ref() != Some(&why) {
            note!("{why}");
        }
        let timeout = session.globals.timeout.map(Millis::as_duration);
        if !wait || timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            return Ok(Exit::Refused);
        }
        last_message = Some(why);
        sleep(POLL_INTERVAL).await;
    }
}

/// Prints what a stop would lose, and the drain that allows it.
async fn report_loss(session: &Session, node: &str, preview: &Preview) -> CommandResult {
    let mut command = format!("aegis-updates node drain {node} --reason maintenance");
    let strict_preview = preview_drain(session, node, false).await?;
    if !prompt::blockers(&strict_preview, None).reasons.is_empty() {
        command += " --allow-downtime";
    }
    let headline = format!("{node} cannot be stopped safely");
    note!("{}", with_warnings(headline, &preview.cautions).trim_end());
    match KnownRefusal::find(preview) {
        Some(refusal) => refusal.print_drain_advice(&command),
        None => {
            note!("Its host has not completed the data check. A drain waits for it:\n  {command}")
        }
    }
    Ok(Exit::PlanFailed)
}

/// Previews a drain, and ignores a hold, which is an operator's temporary block on updates.
async fn preview_drain(
    session: &Session,
    node: &str,
    allows_downtime: bool,
) -> Result<Preview, Error> {
    // The drain is only previewed, so its duration is arbitrary.
    let strategy = serde_json::json!({ "allow_downtime": allows_downtime });
    let body = drain::drain_request(node, Millis::seconds(600), strategy);
    let mut preview: Preview = session.client.preview_plan(&body).await?;
    preview.blocked.retain(|blocked| blocked.gate != Gate::Hold);
    Ok(preview)
}

/// Finds out whether the node can be stopped now.
///
/// A node that is already drained (out of rotation) can be stopped. For any other node, the result
/// comes from previewing a drain, which runs the safety checks (`Gate`) and the host's data check.
async fn judge(session: &Session, node: &str) -> Result<Verdict, Error> {
    // Fails with HTTP 404 if the node does not exist.
    session.client.node(node).await?;
    // Check the active plans for a drain. A drain of another node blocks this one.
    let Cluster { live_plans, .. } = session.client.cluster().await?;
    for plan_id in live_plans {
        let PlanResponse { plan, .. } = session.client.plan(&plan_id).await?;
        if plan.is_drained()
            && plan
                .nodes
                .iter()
                .any(|plan_node| plan_node.node.as_str() == node)
        {
            return Ok(Verdict::Safe);
        }
        if let Some(other) = plan.nodes.first().filter(|_| plan.is_drained()) {
            let other = &other.node;
            return Ok(Verdict::Blocked(format!(
                "{other} is drained by plan {plan_id}. To return it, run `aegis-updates node undrain {other}`"
            )));
        }
    }
    // A single-node cluster has no database that serves meanwhile.
    let preview = preview_drain(session, node, true).await?;
    let blockers = prompt::blockers(&preview, None);
    if !blockers.reasons.is_empty() {
        let why = blockers.reasons.join("\n  ");
        return Ok(Verdict::Blocked(with_remedy(why, &blockers.remedy)));
    }
    let keeps_data = preview.waves.iter().flatten().all(|it| {
        let losses = it.forecast.drain_loses.as_ref();
        losses.is_some_and(BTreeSet::is_empty)
    });
    Ok(match keeps_data {
        true => Verdict::Safe,
        false => Verdict::MayLoseData(Box::new(preview)),
    })
}
