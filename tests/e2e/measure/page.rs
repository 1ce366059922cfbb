//! Takes screenshots of the daemon's web page in each state of a three-node cluster, for visual
//! review. Screenshots of a thousand nodes come from the endpoint suite's page test instead.
//!
//! `roll` runs a rolling update and returns the CLI's exit code: 11 if the update was rolled back,
//! and 13 if the plan paused.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::run_cli_ok;
use aegis_updates_testbed::support::browser::Browser;

use crate::web_page::{create_token, roll};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "screenshots for visual review: `cargo xtask measure page`"]
async fn page() {
    let browser = Browser::start().await;
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let alice_token = create_token(&cluster, "alice", &["--role", "operator"]).await;
    let token_file = cluster.directory().join("alice").display().to_string();
    std::fs::write(&token_file, &alice_token).unwrap();
    let by_alice = |flags: &[&'static str]| [flags, &["--token-file", &token_file]].concat();
    browser
        .sign_in(&cluster.hosts[0].ports.api.address(), &alice_token)
        .await;

    // A roll in progress, and then the idle cluster. The long soak leaves time for the screenshot.
    let long_soak = by_alice(&["--soak", "12s", "--detach"]);
    assert_eq!(
        roll(&cluster, &Recipe::healthy("1.1.0"), &long_soak).await,
        Some(0)
    );
    browser.wait_for_text("1 of 3").await;
    browser.wait_for_text("soaking for another").await;
    browser.screenshot("rolling").await;
    run_cli_ok(&cluster, "n1", &["watch", "p-1"]).await;
    browser.wait_for_text("3 nodes on 1.1.0").await;
    browser.screenshot("quiet").await;

    // A failed roll.
    let bad = Recipe::faulty("1.2.0", "never-healthy");
    let short_deadline = by_alice(&["--verify-deadline", "8s"]);
    assert_eq!(roll(&cluster, &bad, &short_deadline).await, Some(11));
    stage::wait_all_healthy(&cluster, &observer).await;
    browser
        .wait_for_text("The update to 1.2.0 was rolled back")
        .await;
    browser.screenshot("failed").await;

    // The release fails only on the leader, which is updated last, and the plan pauses for an
    // operator.
    let bad = Recipe {
        only_nodes: vec![cluster.leader().await.unwrap()],
        ..Recipe::faulty("1.3.0", "never-healthy")
    };
    let pause_flags = by_alice(&[
        "--soak",
        "1s",
        "--verify-deadline",
        "8s",
        "--on-node-failure",
        "pause",
    ]);
    assert_eq!(roll(&cluster, &bad, &pause_flags).await, Some(13));
    browser.wait_for_text("ATTENTION").await;
    browser.screenshot("needs-an-operator").await;

    // A cluster without a quorum.
    run_cli_ok(&cluster, "n1", &["--yes", "rollback"]).await;
    browser.wait_for_text("3 nodes on 1.1.0").await;
    for name in ["n2", "n3"] {
        cluster.kill_daemon(name).await;
    }
    browser.wait_for_text("NO QUORUM").await;
    browser.screenshot("no-quorum").await;
}
