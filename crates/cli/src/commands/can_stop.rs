//! `cluster can-stop`: for scripts that upgrade packages or kernels host by host.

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

/// Gates open within seconds of what they wait for.
const LAP: Duration = Duration::from_secs(2);

/// The exit code is the answer. With `waits`, it comes when it is yes, or at `--timeout`.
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
            // No script should take that for a "not now".
            Err(Error::Refused(refused)) if refused.status == 404 => {
                return Err(Failure::usage(refused.body.to_string()));
            }
            // The daemon that was stopped before this one may have led, or be the one that is asked.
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

/// What speaks against taking it out of service, a hold on rolls excepted: nothing is rolled by this.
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
