//! Fills the host's disk under the clients, and frees it again.

use std::time::Duration;

use tokio::time::sleep;

use super::history::FullDisk;
use super::operator;
use super::round::{Round, poll};
use crate::rounds::harness::hosts::name;

/// Long enough for several starts of the daemon.
const FULL_SECONDS: &str = "10";
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);
/// Aegis could not save, so it holds some records only in memory until a client changes their model.
const REWRITING_TIME: Duration = Duration::from_secs(10);

/// Returns once the daemon runs again, if necessary with the operator's help.
pub async fn fill_and_free(round: &Round, plan: &str) {
    let node = name(round.script.failing_node());
    let began = round.timeline.now();
    round.timeline.log("the disk fills".to_owned());
    round.lab.call(&["fill_disk", &node, FULL_SECONDS]).await;
    round.timeline.log("the disk has room".to_owned());
    let period = began..round.timeline.now();

    let daemon_returns = poll(RETURN_TIMEOUT, async || {
        (!operator::show_plan(round, plan).await.is_null()).then_some(())
    });
    let has_daemon_returned = daemon_returns.await.is_some();
    round.history().full_disk = Some(FullDisk {
        period,
        has_daemon_returned,
    });
    if !has_daemon_returned {
        round.lab.call(&["start_daemon", &node]).await;
    }
    sleep(REWRITING_TIME).await;
}
