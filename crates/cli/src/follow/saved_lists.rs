//! Waits until the hosts have undone a plan's edits of PM2's saved list (R21).
//!
//! A script may stop the daemons as soon as the command returns. A node that the plan has not
//! restarted would then keep its old private copy in the list, and start it after a reboot.

use std::pin::pin;
use std::time::Duration;

use aegis_updates_api::plan::Plan;
use aegis_updates_model::base::text::format_names;
use tokio::time::{Instant, timeout};

use crate::output::term::note;
use crate::session::Session;

const RESTORE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn await_restored(session: &Session, plan: &Plan) {
    if plan.ended_at.is_none() {
        return;
    }
    let deadline = Instant::now() + RESTORE_TIMEOUT;
    let mut interrupt = pin!(tokio::signal::ctrl_c());
    let mut pending = Vec::new();
    loop {
        if let Ok(response) = session.client.nodes().await {
            let nodes = response.nodes.into_iter();
            let edited = nodes.filter(|it| it.remarks.has_saved_list_edit);
            pending = edited.map(|it| it.node).collect();
        }
        if pending.is_empty() {
            return;
        }
        // Another plan keeps the edits.
        let summary = session.client.summary().await;
        let active = summary.ok().and_then(|it| it.progress);
        if active.is_some_and(|it| it.plan != plan.id) {
            return;
        }
        if Instant::now() >= deadline || timeout(POLL_INTERVAL, &mut interrupt).await.is_ok() {
            break;
        }
    }
    let names = Vec::from_iter(pending.iter().map(|it| it.as_str()));
    note!(
        "warning: PM2's saved list still names the private copy of {}, which a reboot would start even after an \
         upgrade by hand. Before you stop the daemons, run `pm2 save` there as PM2's user",
        format_names(&names)
    );
}
