//! Tests the web page's console views in a real browser, against three real daemons: the history,
//! node details, failures, uploads, and starting a roll from its preview.

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::support::browser::Browser;
use aegis_updates_testbed::support::wait::wait_until;

use crate::web_page::{create_token, roll};

/// Clicks the visible link to `fragment`, and waits until the page shows `expected`.
async fn follow_link(browser: &Browser, fragment: &str, expected: &str) {
    let links = format!("[...document.querySelectorAll('a[href=\"{fragment}\"]')]");
    let click = format!("{links}.find((link) => link.checkVisibility()).click()");
    let result = browser.evaluate(&click).await;
    assert!(result.is_null(), "no link to {fragment}: {result}");
    browser.wait_for_text(expected).await;
}

/// Returns the visible text of the first element that matches `selector`.
async fn read_text(browser: &Browser, selector: &str) -> String {
    let expression = format!("document.querySelector('{selector}').innerText");
    let text = browser.evaluate(&expression).await;
    text.as_str().expect(selector).to_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromedriver and chromium: cargo xtask test --real"]
async fn console_shows_history_and_starts_a_previewed_roll() {
    let browser = Browser::start().await;
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let alice_token = create_token(&cluster, "alice", &["--role", "operator"]).await;
    let vera_token = create_token(&cluster, "vera", &["--role", "viewer"]).await;
    let address = cluster.hosts[0].ports.api.address();

    // Updating only n1 leaves a finished roll in the history and one node on another version.
    let only_n1 = ["--nodes", "n1", "--soak", "0s"];
    let exit_code = roll(&cluster, &Recipe::healthy("1.1.0"), &only_n1).await;
    assert_eq!(exit_code, Some(0));
    browser.sign_in(&address, &alice_token).await;
    browser.wait_for_text("Signed in as alice (operator)").await;
    browser.wait_for_text("1.1.0 differs").await;
    let nodes = read_text(&browser, "#nodes").await;
    assert_eq!(nodes.matches("differs").count(), 1, "{nodes}");

    follow_link(&browser, "#node/n1", "Last log lines").await;
    let details = read_text(&browser, "#detail").await;
    for expected in [
        "Raft role",
        "Database version\n1.1.0",
        "Previous version\n1.0.0",
        "Rehearsal",
        "node n1 of version 1.1.0",
    ] {
        assert!(details.contains(expected), "{expected}: {details}");
    }

    follow_link(&browser, "#history", "p-1 · ").await;
    follow_link(&browser, "#p-1", "plan p-1 completed").await;
    assert!(read_text(&browser, ".timeline").await.contains("updated"));
    browser.wait_for_text("Returns to 1.0.0 on n1").await;

    follow_link(&browser, "#roll", "Download from a URL").await;
    let enter_version = "document.getElementById('roll-version').value = '1.1.0'";
    browser.evaluate(enter_version).await;
    for (field, value) in [("roll-canary", "1"), ("roll-failure", "pause")] {
        let enter = format!("document.getElementById('{field}').value = '{value}'");
        browser.evaluate(&enter).await;
    }
    browser.click("Preview").await;
    browser.wait_for_text("Preview of 1.1.0").await;
    let preview = read_text(&browser, "#preview").await;
    for expected in ["SHA-256", "(leader)", "already runs", "now on 1.0.0"] {
        assert!(preview.contains(expected), "{expected}: {preview}");
    }
    for node in ["n2", "n3"] {
        let choose = format!("document.querySelector('#roll-nodes [value={node}]').click()");
        browser.evaluate(&choose).await;
    }
    assert_eq!(read_text(&browser, "#preview").await, "");
    browser.click("Preview").await;
    browser.wait_for_text("Preview of 1.1.0").await;
    browser.click("Start roll to 1.1.0").await;
    browser.wait_for_text("UPDATING").await;
    follow_link(&browser, "#history", "p-2 · ").await;
    follow_link(&browser, "#p-2", "plan p-2 started (alice)").await;
    let details = read_text(&browser, "#detail").await;
    for expected in ["Pause after 1 node", "Pause for an operator"] {
        assert!(details.contains(expected), "{expected}: {details}");
    }

    let timeline = read_text(&browser, ".timeline").await;
    assert!(
        timeline.contains("n3") && !timeline.contains("n1"),
        "{timeline}"
    );

    // A viewer sees the running roll, but no controls and no database log.
    browser.click("Sign out").await;
    browser.wait_for_text("Sign in").await;
    browser.sign_in(&address, &vera_token).await;
    browser.wait_for_text("Signed in as vera (viewer)").await;
    assert_eq!(read_text(&browser, "#acts").await, "");
    assert!(!read_text(&browser, "#tabs").await.contains("New roll"));
    follow_link(&browser, "#node/n1", "Raft role").await;
    let details = read_text(&browser, "#detail").await;
    assert!(!details.contains("Last log lines"), "{details}");
}

/// Returns the sizes at which the page's SHA-256 differs from the browser's. They cover each
/// padding length and the boundary between two chunks.
const FIND_WRONG_DIGESTS: &str = "import('/sha256.js').then(async ({ sha256 }) => {
    const wrong = [];
    for (const size of [...Array(130).keys(), 2 ** 20 - 9, 2 ** 20 - 1, 2 ** 20, 2 ** 20 + 1]) {
        const bytes = new Uint8Array(size).map((_, index) => index * 37 % 251);
        const digest = new Uint8Array(await crypto.subtle.digest('SHA-256', bytes));
        const expected = Array.from(digest, (byte) => byte.toString(16).padStart(2, '0')).join('');
        if (await sha256(new Blob([bytes])) !== expected) wrong.push(size);
    }
    return wrong;
})";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromedriver and chromium: cargo xtask test --real"]
async fn console_uploads_a_release_and_rolls_it() {
    let browser = Browser::start().await;
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let token = create_token(&cluster, "alice", &["--role", "operator"]).await;
    let (binary, archive) = (
        cluster.directory().join("server"),
        cluster.directory().join("server.tar.gz"),
    );
    let recipe = Recipe::healthy("1.1.0");
    let release = recipe
        .build(&cluster.tools.reference_node, &binary)
        .await
        .unwrap();
    let mut tar = tokio::process::Command::new("tar");
    tar.args(["czf", "server.tar.gz", "server"])
        .current_dir(cluster.directory());
    assert!(tar.status().await.unwrap().success());

    let leader = cluster.wait_for_leader().await;
    let follower = cluster.host(&cluster.others(&leader)[0]).unwrap();
    browser.sign_in(&follower.ports.api.address(), &token).await;
    browser.wait_for_text("New roll").await;
    assert_eq!(browser.evaluate(FIND_WRONG_DIGESTS).await.to_string(), "[]");
    follow_link(&browser, "#roll", "Upload a binary").await;
    browser.type_into("roll-version", "1.1.0").await;
    browser
        .type_into("roll-file", binary.to_str().unwrap())
        .await;
    // The cluster does not allow uploads yet.
    browser.click("Preview").await;
    browser.wait_for_text("--url-allow").await;

    stage::run_cli_ok(
        &cluster,
        "n1",
        &["cluster", "set", "--url-allow", "upload://"],
    )
    .await;
    browser.click("Preview").await;
    browser.wait_for_text(&release.sha256).await;
    // The cluster has recorded the upload, so the version alone selects it.
    browser
        .evaluate("document.getElementById('roll-file').value = ''")
        .await;
    browser.click("Preview").await;
    browser.wait_for_text("an earlier upload").await;
    browser
        .type_into("roll-file", archive.to_str().unwrap())
        .await;
    browser.click("Preview").await;
    browser.wait_for_text("Archive SHA-256").await;
    browser.screenshot("upload").await;
    browser.click("Start roll to 1.1.0").await;
    browser.wait_for_text("UPDATING").await;
    wait_until(
        stage::WAIT_TIMEOUT,
        "a host installs the upload",
        async || {
            cluster.hosts.iter().any(|host| {
                Release::from_file("", &host.install_path())
                    .is_ok_and(|it| it.sha256 == release.sha256)
            })
        },
    )
    .await;

    // The next leader never receives a report from this host.
    cluster.kill_daemon(&leader).await;
    wait_for_unreachable_mark(&browser, &leader).await;
}

async fn wait_for_unreachable_mark(browser: &Browser, node: &str) {
    let is_marked = format!("!!document.querySelector('.unreachable a[href=\"#node/{node}\"]')");
    wait_until(Duration::from_secs(60), "the node is marked", async || {
        browser.evaluate(&is_marked).await == true
    })
    .await;
}

/// Restarts the daemon of `n1` with TLS, and returns the URL of its page.
async fn enable_tls(cluster: &mut Cluster) -> String {
    cluster.stop_daemon("n1").await;
    let host = cluster.host("n1").unwrap();
    let address = host.ports.api.address();
    let config = std::fs::read_to_string(host.config_path()).unwrap();
    std::fs::write(host.config_path(), config + "\n[tls]\n").unwrap();
    cluster.start_daemon("n1").unwrap();
    wait_until(stage::WAIT_TIMEOUT, "n1 is back", async || {
        stage::run_cli(cluster, "n1", &["status", "--check"])
            .await
            .status
            .success()
    })
    .await;
    format!("https://{address}")
}

/// Adds data findings to the plans that the page reads: one on every node, and one only on n2.
const ADD_FINDINGS: &str = "void (Response.prototype.json = async function () {
    const body = JSON.parse(await this.text());
    for (const { node, findings } of body.plan?.nodes ?? []) {
        const texts = ['shared finding', ...(node === 'n2' ? ['single finding'] : [])];
        findings.push(...texts.map((text) => ({ text, kind: { type: 'notice' } })));
    }
    return body;
})";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs chromedriver and chromium: cargo xtask test --real"]
async fn console_shows_a_failure_findings_and_a_dead_host() {
    let browser = Browser::start().await;
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let token = create_token(&cluster, "alice", &["--role", "operator"]).await;
    stage::run_cli_ok(&cluster, "n1", &["node", "label", "n2", "zone=east"]).await;
    let crashing = Recipe::faulty("1.1.0", "crash-at-start");
    let flags = ["--skip-rehearsal", "--verify-deadline", "8s"];
    assert_eq!(roll(&cluster, &crashing, &flags).await, Some(11));

    let address = enable_tls(&mut cluster).await;
    browser.sign_in(&address, &token).await;
    for expected in ["Node\tZone\tVersion\tStatus", "\teast\t", " leader\t"] {
        browser.wait_for_text(expected).await;
    }
    browser.wait_for_text("node logs").await;
    browser
        .wait_for_text("That build of 1.1.0 is quarantined")
        .await;
    let overview = read_text(&browser, "#page").await;
    assert!(
        overview.contains("release unquarantine 1.1.0"),
        "{overview}"
    );
    assert!(!overview.contains('`'), "{overview}");
    browser.evaluate(ADD_FINDINGS).await;
    follow_link(&browser, "#p-1", "Data on n2").await;
    let details = read_text(&browser, "#detail").await;
    for once in ["shared finding", "Rolled back to\n1.0.0"] {
        assert_eq!(details.matches(once).count(), 1, "{once}: {details}");
    }
    assert!(details.contains("Data on all 3 nodes\nshared"), "{details}");
    assert!(!details.contains("crashing at start"), "{details}");
    browser.screenshot("failed-plan").await;

    cluster.kill_daemon("n3").await;
    follow_link(&browser, "#", "1 unknown").await;
    wait_for_unreachable_mark(&browser, "n3").await;

    // Signing out is a write, which needs the secure cookie and a matching origin.
    browser.click("Sign out").await;
    browser.wait_for_text("Sign in").await;
}
