//! Rolls a cluster of one node, and measures how long it is closed to a direct client.

use std::path::Path;
use std::time::Duration;

use aegis_updates_testbed::cluster::{Cluster, Installed, Options};
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::stage::{self, run_cli_ok};
use aegis_updates_testbed::timings::Timings;
use tokio::time::{Instant, sleep, timeout};

use super::profile::record_effects;
use super::{POLL_INTERVAL, Samples};
use crate::real_aegis::NEW;

/// The client gives up after this time and connects again, instead of waiting for its next SYN.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) async fn form(updater: &Path, old: &Release) -> Cluster {
    let mut tools = stage::tools(Timings::DEMO);
    tools.updater = updater.to_owned();
    let one_node = Options {
        names: &["n1"],
        ..Options::installing(Installed::Existing(old.clone()))
    };
    stage::form(tools, one_node).await
}

/// Returns the time for which the node was closed as `roll`, and the times of its parts.
pub(super) async fn roll(cluster: &Cluster, new: &Release) -> Samples {
    let address = cluster.hosts[0].ports.database.address();
    let (release, url) = cluster.publish_existing(new).await.unwrap();
    let flags = [
        "--allow-downtime",
        "--soak=0s",
        "--drain-grace=0s",
        "--ready-settle=0s",
    ];
    let arguments = release.roll_arguments(&url, &flags);
    let began = jiff::Timestamp::now();
    let ((), closed_ms) =
        tokio::join!(run_cli_ok(cluster, "n1", &arguments), time_closed(&address));
    let mut samples = Samples::from([("roll".to_owned(), vec![closed_ms])]);
    record_effects(cluster, began, "roll", &mut samples);
    samples
}

/// Returns the time between the last response of the old version and the first of the new one.
async fn time_closed(address: &str) -> u64 {
    let mut last_response = Instant::now();
    loop {
        match timeout(ATTEMPT_TIMEOUT, super::data::wait_until_healthy(address)).await {
            Ok(version) if version == NEW => return last_response.elapsed().as_millis() as u64,
            Ok(_) => last_response = Instant::now(),
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
