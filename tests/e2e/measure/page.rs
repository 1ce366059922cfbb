//! Takes screenshots of the web page in each state of a three-node cluster, for visual review. The
//! page test of the endpoint suite takes those with a thousand nodes.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::told;
use aegis_updates_testbed::support::browser::Browser;

use crate::browser::{roll, token};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "for people: `cargo xtask measure page`"]
async fn page() {
    let browser = Browser::start().await.expect("chromedriver is installed");
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let alice = token(&cluster, "alice", &["--role", "operator"]).await;
    let file = cluster.directory().join("alice").display().to_string();
    std::fs::write(&file, &alice).unwrap();
    let by_alice = |flags: &[&'static str]| [flags, &["--token-file", &file]].concat();
    browser
        .sign_in(&cluster.hosts[0].ports.api.address(), &alice)
        .await;

    let slowly = by_alice(&["--soak", "12s", "--detach"]);
    assert_eq!(
        roll(&cluster, &Recipe::sound("1.1.0"), &slowly).await,
        Some(0)
    );
    browser.reads("1 of 3").await;
    browser.reads("soaking for another").await;
    browser.photograph("rolling").await;
    told(&cluster, "n1", &["watch", "p-1"]).await;
    browser.reads("3 nodes on 1.1.0").await;
    browser.photograph("quiet").await;

    let bad = Recipe::faulty("1.2.0", "never-healthy");
    let soon = by_alice(&["--verify-deadline", "8s"]);
    assert_eq!(roll(&cluster, &bad, &soon).await, Some(11));
    stage::all_healthy(&cluster, &observer).await;
    browser.reads("The update to 1.2.0 was rolled back").await;
    browser.photograph("failed").await;

    // The release fails only on the last node, and the plan pauses for an operator.
    let bad = Recipe {
        only_nodes: vec![cluster.leader().await.unwrap()],
        ..Recipe::faulty("1.3.0", "never-healthy")
    };
    let pauses = by_alice(&[
        "--soak",
        "1s",
        "--verify-deadline",
        "8s",
        "--on-node-failure",
        "pause",
    ]);
    assert_eq!(roll(&cluster, &bad, &pauses).await, Some(13));
    browser.reads("ATTENTION").await;
    browser.photograph("needs-an-operator").await;

    told(&cluster, "n1", &["--yes", "rollback"]).await;
    browser.reads("3 nodes on 1.1.0").await;
    for name in ["n2", "n3"] {
        cluster.host_mut(name).unwrap().kill().await.unwrap();
    }
    browser.reads("NO QUORUM").await;
    browser.photograph("no-quorum").await;
}
