//! The `cluster can-stop` command, which checks whether a host can be taken down now. It is meant
//! for scripts that upgrade packages or kernels one host at a time.

use std::time::Duration;

use aegis_updates_api::client::Error;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plans::{PlanResponse, Preview};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::gates::Gate;
use tokio::time::{Instant, sleep};

use super::drain;
use super::journal::is_transient;
use crate::exit::{Exit, Failure};
use crate::output::term::note;
use crate::plan_flow::prompt;
use crate::session::{CommandResult, Session};

/// Interval between checks with `--wait`. A safety check passes within seconds of its condition
/// being met.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Returns exit status 0 if the node can be stopped, and `Exit::Refused` (3) if not. With `wait`,
/// retries until it can be stopped or `--timeout` expires.
pub(crate) async fn can_stop(session: &Session, node: &str, wait: bool) -> CommandResult {
    let started = Instant::now();
    let mut last_message = None;
    loop {
        let why = match blocking_reason(session, node).await {
            Ok(None) => {
                note!(
                    "{node} can be stopped now. Stop only one host at a time, and check again before the next"
                );
                note!(
                    "Stopping Aegis can lose its secrets unless the node is drained: `aegis-updates node drain {node} --reason TEXT`"
                );
                return Ok(Exit::Reached);
            }
            Ok(Some(why)) => why,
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

/// Returns why the node cannot be stopped now, or `None` if it can.
///
/// A node that is already drained (out of rotation) can be stopped. For any other node, the result
/// comes from previewing a drain, which runs the safety checks (`Gate`). A hold, which is an
/// operator's temporary block on updates, is ignored.
async fn blocking_reason(session: &Session, node: &str) -> Result<Option<String>, Error> {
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
            return Ok(None);
        }
        if let Some(other) = plan.nodes.first().filter(|_| plan.is_drained()) {
            let other = &other.node;
            return Ok(Some(format!(
                "{other} is drained by plan {plan_id}. To return it, run `aegis-updates node undrain {other}`"
            )));
        }
    }
    // The drain is only previewed, so its duration is arbitrary. `allow_downtime` permits a drain
    // during which no database serves, as on a single-node cluster.
    let body = drain::drain_request(
        node,
        Millis::seconds(600),
        serde_json::json!({ "allow_downtime": true }),
    );
    let mut preview: Preview = session.client.preview_plan(&body).await?;
    preview.blocked.retain(|blocked| blocked.gate != Gate::Hold);
    let blockers = prompt::blocking_reasons(&preview);
    Ok((!blockers.is_empty()).then(|| blockers.join("\n  ")))
}
