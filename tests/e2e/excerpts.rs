//! Tests that the output of a failed database or hook reaches operators, but not viewers, the journal
//! or notifications.

use std::fs;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::programs::words;
use aegis_updates_testbed::support::wait::wait_until;

use crate::data_loss::{ROLLED_BACK, assert_output};
use crate::web_page::create_token;

/// What the reference node logs before it crashes.
const LOG_LINE: &str = "crashing at start";
const HOOK_OUTPUT: &str = "jane@example.com";

async fn run_as_viewer(cluster: &Cluster, arguments: &[&str]) -> String {
    let token = cluster.directory().join("viewer").display().to_string();
    let flags = ["--token-file", token.as_str()];
    words(&run_cli(cluster, "n1", &[&flags[..], arguments].concat()).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_operators_read_the_output_of_a_crash_or_a_hook() {
    let mut cluster = stage::cluster().await;
    let notified = cluster.directory().join("notified");
    let tables = format!(
        r#"[hooks.named.migrate]
after = ["sh", "-c", "echo {HOOK_OUTPUT}; exit 1"]
[notify]
command = ["sh", "-c", "cat >> {}"]"#,
        notified.display()
    );
    let empty = "[notify]\ncommand = []";
    stage::configure(&mut cluster, empty, |_| tables.clone()).await;
    let observer = stage::observe(&cluster).await;
    let token = create_token(&cluster, "vera", &["--role", "viewer"]).await;
    fs::write(cluster.directory().join("viewer"), token).unwrap();

    let crashing = Recipe::faulty("1.1.0", "crash-at-start");
    let flags = ["--skip-rehearsal", "--verify-deadline", "8s"];
    let rolled = stage::roll(&cluster, "n1", &crashing, &flags).await;
    assert_output(&rolled, ROLLED_BACK, &["Output of the database", LOG_LINE]);
    stage::wait_all_healthy(&cluster, &observer).await;

    let flags = ["--skip-rehearsal", "--hook", "migrate"];
    let rolled = stage::roll(&cluster, "n1", &Recipe::healthy("1.2.0"), &flags).await;
    assert_output(&rolled, ROLLED_BACK, &["migrate.after failed", HOOK_OUTPUT]);
    assert!(!words(&rolled).contains(LOG_LINE), "{rolled:?}");

    let notifications = || fs::read_to_string(&notified).unwrap_or_default();
    wait_until(WAIT_TIMEOUT, "the failure is notified", async || {
        notifications().contains("migrate.after failed")
    })
    .await;
    let mut public = vec![notifications()];
    for (command, expected) in [
        ("plan show p-1 -o json", "RolledBack"),
        ("plan list -o json", "migrate.after failed"),
        ("journal export", "migrate.after failed"),
        ("status -o json", "n1"),
        ("node list -o json", "n1"),
        ("watch p-2", "migrate.after failed"),
    ] {
        let arguments = Vec::from_iter(command.split(' '));
        let output = run_as_viewer(&cluster, &arguments).await;
        assert!(output.contains(expected), "{command}: {output}");
        public.push(output);
    }
    let mut private = String::new();
    for node in ["n1", "n2", "n3"] {
        let arguments = ["node", "logs", node];
        public.push(run_as_viewer(&cluster, &arguments).await);
        private += &words(&run_cli(&cluster, "n1", &arguments).await);
    }
    for secret in [LOG_LINE, HOOK_OUTPUT] {
        assert!(private.contains(secret), "{private}");
        assert_eq!(public.iter().find(|it| it.contains(secret)), None);
    }
}
