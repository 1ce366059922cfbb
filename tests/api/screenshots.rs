//! Takes screenshots of the web page during a rolling update of 1,000 simulated hosts, for visual
//! review.

use std::time::Duration;

use aegis_updates_core::access::principal::Role;
use aegis_updates_testbed::in_process::fixtures::secret_of;
use aegis_updates_testbed::support::browser::Browser;

use super::growth::SimulatedRoll;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "for people: `cargo xtask measure page`"]
async fn page() {
    let browser = Browser::start().await.expect("chromedriver is installed");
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
