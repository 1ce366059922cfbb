//! Tests the web page in a real browser, against three real daemons. An operator signs in, sees a
//! plan for a roll wait for approval, pauses the roll, rolls it back and signs out.
//! A review and a loss come from an in-process member, whose hosts the test simulates.

use std::time::Duration;

use aegis_updates_model::access::principal::Role;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::review::Risk;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::in_process::fixtures::{healthy_database, secret_of};
use aegis_updates_testbed::in_process::rig::Rig;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{run_cli, run_cli_ok};
use aegis_updates_testbed::support::browser::Browser;
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::Signal;

/// Creates a token and returns its secret.
pub async fn create_token(cluster: &Cluster, id: &str, extra_flags: &[&str]) -> String {
    let created = run_cli(
        cluster,
        "n1",
        &[&["token", "create", "--id", id], extra_flags].concat(),
    )
    .await;
    let text = String::from_utf8_lossy(&created.stdout).into_owned();
    let secret = text
        .split_whitespace()
        .find(|word| word.starts_with("aut_"));
    secret.unwrap_or_else(|| panic!("{created:?}")).to_owned()
}

/// Publishes the release, runs `roll`, and returns the exit code.
pub async fn roll(cluster: &Cluster, recipe: &Recipe, flags: &[&str]) -> Option<i32> {
    let version = &recipe.version;
    let (release, url) = cluster.publish(recipe, version).await.unwrap();
    let timing_flags = ["--drain-grace", "1500ms", "--ready-settle", "300ms"];
    let arguments = release.roll_arguments(&url, &[&timing_flags, flags].concat());
    let output = run_cli(cluster, "n1", &arguments).await;
    println!("{}", String::from_utf8_lossy(&output.stderr));
    output.status.code()
}

/// Creates the plan `p-1` as Alice, approves it as Bob and starts it, checking the page at each
/// step.
async fn start_approved_roll(cluster: &Cluster, browser: &Browser, alice_token: &str) {
    // Give Bob a signing key and the approver role, and require one approval per plan.
    let file = |name: &str| cluster.directory().join(name).display().to_string();
    let (key, public_key, alice_token_file, bob_token_file) =
        (file("key"), file("key.pub"), file("alice"), file("bob"));
    run_cli_ok(cluster, "n1", &["release", "keygen", &key]).await;
    let bob_token = create_token(
        cluster,
        "bob",
        &["--role", "approver", "--key", &public_key],
    )
    .await;
    std::fs::write(&alice_token_file, alice_token).unwrap();
    std::fs::write(&bob_token_file, bob_token).unwrap();
    run_cli_ok(
        cluster,
        "n1",
        &["--yes", "cluster", "set", "--approvals", "1"],
    )
    .await;
    // The soak time, for which each updated node is observed, is long enough to pause the roll.
    let long_soak = [
        "--soak",
        "60s",
        "--detach",
        "--token-file",
        &alice_token_file,
    ];
    // Exit code 13: the plan needs an operator, here for its approval.
    assert_eq!(
        roll(cluster, &Recipe::healthy("1.1.0"), &long_soak).await,
        Some(13)
    );
    browser.wait_for_text("alice wants to roll 1.1.0").await;
    browser.wait_for_text("0 of 1 approvals").await;
    let approve = [
        "--yes",
        "plan",
        "approve",
        "p-1",
        "--key",
        &key,
        "--token-file",
        &bob_token_file,
    ];
    run_cli_ok(cluster, "n1", &approve).await;
    browser.wait_for_text("1 of 1 approvals: bob").await;
    run_cli_ok(cluster, "n1", &["--yes", "plan", "execute", "p-1"]).await;
}

/// Freezes the page's daemon while the operator confirms a rollback, and then lets it continue.
async fn attempt_rollback_on_hung_daemon(cluster: &Cluster, browser: &Browser) {
    let daemon = cluster.hosts[1].daemon_pid().unwrap();
    browser.click("Roll back to").await;
    stage::signal(daemon, Signal::STOP);
    browser.confirm("never sent").await;
    browser.wait_for_text("was not carried out").await;
    browser.wait_for_text("UNKNOWN").await;
    let is_withdrawn =
        "document.title.startsWith('UNKNOWN') && !document.querySelector('#acts button')";
    assert_eq!(browser.evaluate(is_withdrawn).await, true);

    stage::signal(daemon, Signal::CONT);
    browser.wait_for_text("ATTENTION").await;
    browser.wait_for_text("3 of 3 nodes in service").await;
    browser.click("Dismiss").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromedriver and chromium: cargo xtask test --real"]
async fn web_page_pauses_and_rolls_back_a_roll() {
    let browser = Browser::start().await;
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let alice_token = create_token(&cluster, "alice", &["--role", "operator"]).await;
    let port = cluster.hosts[1].ports.api.number;
    // A request for an unknown host name is rejected.
    browser.open(&format!("stranger.example:{port}")).await;
    browser.wait_for_text("unknown_host").await;
    browser
        .sign_in(&format!("localhost:{port}"), &alice_token)
        .await;
    browser.wait_for_text("3 nodes on 1.0.0").await;

    start_approved_roll(&cluster, &browser, &alice_token).await;
    browser.wait_for_text("UPDATING").await;
    // The page must have requested the journal's event stream.
    let uses_event_stream = "performance.getEntriesByType('resource').some((got) => got.name.endsWith('/journal/events'))";
    assert_eq!(browser.evaluate(uses_event_stream).await, true);
    // There is nothing to roll back until a node has been updated.
    browser.wait_for_text("soaking for another").await;
    browser.confirm_action("Pause", "clients\ncomplain").await;
    browser.wait_for_text("ATTENTION").await;
    // The page and the CLI each show the reason for the pause exactly once.
    let page_text = browser
        .evaluate("document.body.innerText")
        .await
        .to_string();
    let explained = run_cli(&cluster, "n3", &["explain", "p-1"]).await.stdout;
    for text in [page_text, String::from_utf8(explained).unwrap()] {
        assert_eq!(text.matches("clients complain").count(), 1, "{text}");
    }
    attempt_rollback_on_hung_daemon(&cluster, &browser).await;
    browser
        .confirm_action("Roll back to", "it is slower — back")
        .await;
    browser.wait_for_text("1.1.0 was rolled back").await;
    browser.click("Sign out").await;
    browser.wait_for_text("Sign in").await;

    // The journal attributes both actions to Alice, with her reasons.
    let journal = run_cli(&cluster, "n3", &["journal", "list", "--by", "alice"]).await;
    let journal = String::from_utf8_lossy(&journal.stdout).into_owned();
    assert!(journal.contains("clients complain"), "{journal}");
    assert!(journal.contains("it is slower — back"), "{journal}");
    assert!(!journal.contains("never sent"), "{journal}");
}

async fn review_and_acknowledge(rig: &Rig, browser: &Browser) {
    browser.sign_in(&rig.api, &secret_of(Role::Operator)).await;
    browser.wait_for_text("a rollback would lose data").await;
    browser.wait_for_text("Cancel the plan").await;
    browser.confirm_action("Resume", "we have a backup").await;
    browser.wait_for_text("UPDATING").await;

    let loss = LostData::new("vault", Some(2), LossCause::Restart);
    let report = Report::Noticed(Notice::DataLost(loss));
    rig.commit_report(2, healthy_database(), report).await;
    browser.wait_for_text("node-2 lost data").await;
    browser
        .confirm_action("Acknowledge the loss on node-2", "entered again")
        .await;
    let is_acknowledged = async || rig.node(2).losses.is_empty();
    wait_until(
        stage::WAIT_TIMEOUT,
        "the loss is acknowledged",
        is_acknowledged,
    )
    .await;

    // A sign-in in another tab replaces the session cookie in the same way.
    let token = secret_of(Role::Viewer);
    let options = format!("{{ method: 'POST', headers: {{ authorization: 'Bearer {token}' }} }}");
    let sign_in = format!("fetch('/api/v1/updates/session', {options}).then((it) => it.status)");
    assert_eq!(browser.evaluate(&sign_in).await, 200);
    browser.wait_for_text("(viewer)").await;
    let has_no_actions = async || {
        browser
            .evaluate("!document.querySelector('#acts button')")
            .await
            == true
    };
    wait_until(
        stage::WAIT_TIMEOUT,
        "the actions are removed",
        has_no_actions,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromedriver and chromium: cargo xtask test --real"]
async fn web_page_resumes_a_review_and_acknowledges_a_loss() {
    let browser = Browser::start().await;
    let rig = Rig::running().await;
    let risk = Risk::RollbackLoss;
    let finding = NodeFinding::new(FindingKind::NeedsReview { risk }, "the format changes");
    rig.commit_report(2, healthy_database(), Report::data(vec![finding], false))
        .await;
    rig.stage().await;
    let keep_reporting = async {
        loop {
            rig.send_health_samples();
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    };
    tokio::select! {
        () = keep_reporting => {}
        () = review_and_acknowledge(&rig, &browser) => {}
    }
    rig.shutdown().await;
}
