//! Takes screenshots of the web page during rolling updates of simulated hosts, for visual review
//! and for the README.

use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::LabelNode;
use aegis_updates_model::access::principal::Role;
use aegis_updates_testbed::in_process::fixtures::secret_of;
use aegis_updates_testbed::in_process::rig::ME;
use aegis_updates_testbed::support::browser::Browser;

use super::growth::SimulatedRoll;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "for people: `cargo xtask measure page`"]
async fn page() {
    let browser = Browser::start().await;
    let mut roll = SimulatedRoll::new(1_000, Duration::ZERO).await;
    roll.stage().await;
    // Update some nodes without delay, so that the page shows partial progress.
    for _ in 0..140 {
        roll.update_next_node().await;
    }
    roll.step_duration = Duration::from_millis(500);
    // The page charts the most recently updated nodes, so give those a visible duration.
    for _ in 0..4 {
        roll.update_next_node().await;
    }
    let (address, token) = (roll.rig.api.clone(), secret_of(Role::Operator));
    let keep_rolling = async {
        loop {
            roll.update_next_node().await;
        }
    };
    let take_screenshots = async {
        browser.sign_in(&address, &token).await;
        browser.wait_for_text("restarting").await;
        browser.screenshot("thousand-nodes").await;
    };
    tokio::select! {
        () = keep_rolling => {}
        () = take_screenshots => {}
    }
}

/// Shows a roll that is half done. Copy `target/page/readme-wide.png` to `docs/images/web-page.png`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes the README's screenshot"]
async fn readme() {
    let browser = Browser::start().await;
    let mut roll = SimulatedRoll::new(4, Duration::from_secs(1)).await;
    let names: Vec<_> = roll.rig.state().nodes.keys().cloned().collect();
    for (node, zone) in names.into_iter().zip(["east", "west", "west", "east"]) {
        let label = LabelNode {
            node,
            set: vec![format!("zone={zone}").parse().unwrap()],
            remove: Vec::new(),
        };
        roll.rig.must_apply(ME, label.into()).await;
    }
    let token = secret_of(Role::Operator);
    browser.sign_in(&roll.rig.api, &token).await;
    roll.stage().await;
    for _ in 0..2 {
        roll.update_next_node().await;
    }
    // Stop the third node in its fourth step, the restart.
    let _ = tokio::time::timeout(Duration::from_millis(3_700), roll.update_next_node()).await;
    let keep_reporting = async {
        loop {
            roll.rig.send_health_samples();
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    };
    let take_screenshots = async {
        browser.wait_for_text("2 of 4 nodes done").await;
        browser.wait_for_text("3 of 4 nodes in service").await;
        browser.screenshot("readme").await;
    };
    tokio::select! {
        () = keep_reporting => {}
        () = take_screenshots => {}
    }
}
