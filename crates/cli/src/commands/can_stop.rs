//! The `cluster can-stop` command, which checks whether a host can be taken down now. It is meant
//! for scripts that upgrade packages or kernels one host at a time.

use std::time::Duration;

use aegis_updates_api::client::Error;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::nodes::ShownNode;
use aegis_updates_api::plans::{Preview, ShownPlan};
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::plans::gates::Gate;
use tokio::time::{Instant, sleep};

use super::journal::may_pass;
use super::{drain, roll};
use crate::exit::{Exit, Failure};
use crate::output::term::note;
use crate::{Done, Session};

/// Interval between checks with `--wait`. A safety check passes within seconds of its condition
/// being met.
const LAP: Duration = Duration::from_secs(2);

/// Exits with 0 if the node can be stopped, and 3 if not. With `wait`, retries until it can be
/// stopped or `--timeout` expires.
pub async fn can_stop(session: &Session, node: &str, waits: bool) -> Done {
    let began = Instant::now();
    let mut told = None;
    loop {
        let why = match against(session, node).await {
            Ok(None) => {
                note!(
                    "{node} can be stopped now. Stop only one host at a time, and check again before the next"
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
            Err(error) if waits && may_pass(&error) => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        let why = format!("{node} cannot be stopped safely now\n  {why}");
        if told.as_ref() != Some(&why) {
            note!("{why}");
        }
        let patience = session.globals.timeout.map(Millis::as_duration);
        if !waits || patience.is_some_and(|patience| began.elapsed() >= patience) {
            return Ok(Exit::Refused);
        }
        told = Some(why);
        sleep(LAP).await;
    }
}

/// Returns why the node cannot be stopped now, based on the preview of a drain. Holds are ignored,
/// because stopping a host rolls nothing.
async fn against(session: &Session, node: &str) -> Result<Option<String>, Error> {
    let _: ShownNode = session.client.get(&format!("/nodes/{node}")).await?;
    let Cluster { live_plans, .. } = session.client.get("/cluster").await?;
    for live in live_plans {
        let ShownPlan { plan, .. } = session.client.get(&format!("/plans/{live}")).await?;
        if plan.is_drained() && plan.nodes.iter().any(|it| it.node.as_str() == node) {
            return Ok(None);
        }
        if let Some(other) = plan.nodes.first().filter(|_| plan.is_drained()) {
            let other = &other.node;
            return Ok(Some(format!(
                "{other} is drained by plan {live}. To return it, run `aegis-updates node undrain {other}`"
            )));
        }
    }
    let body = drain::asked(
        node,
        Millis::seconds(600),
        serde_json::json!({ "allow_downtime": true }),
    );
    let mut preview: Preview = session.client.preview("/plans/preview", &body).await?;
    preview.blocked.retain(|blocked| blocked.gate != Gate::Hold);
    let red = roll::problems(&preview);
    Ok((!red.is_empty()).then(|| red.join("\n  ")))
}
