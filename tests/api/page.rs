//! Takes screenshots of the web page during a roll of 1,000 simulated hosts, for visual review.

use std::time::Duration;

use aegis_updates_core::access::principal::Role;
use aegis_updates_testbed::in_process::scene::secret_of;
use aegis_updates_testbed::support::browser::Browser;

use super::growth::Roll;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "for people: `cargo xtask measure page`"]
async fn page() {
    let browser = Browser::start().await.expect("chromedriver is installed");
    let mut roll = Roll::of(1_000, Duration::ZERO).await;
    roll.stage().await;
    for _ in 0..140 {
        roll.next().await;
    }
    roll.pace = Duration::from_millis(500);
    // The page charts the most recently updated nodes, so give those a visible duration.
    for _ in 0..4 {
        roll.next().await;
    }
    let (address, token) = (roll.rig.api.clone(), secret_of(Role::Operator));
    let goes_on = async {
        loop {
            roll.next().await;
        }
    };
    let looks = async {
        browser.sign_in(&address, &token).await;
        browser.reads("restarting").await;
        browser.photograph("thousand-nodes").await;
    };
    tokio::select! {
        () = goes_on => {}
        () = looks => {}
    }
}
