//! Tests rollbacks of releases that change the data format. The old binary cannot read the new
//! format, so a rollback must also restore the old data.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use aegis_updates_api::summary::Summary;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{HASTE, PATIENCE, typed};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::json;

const COPIED: &[&str] = &["--back-up-data"];

/// Publishes a release that changes the data format, and returns its URL.
async fn offered(cluster: &Cluster, version: &str) -> (String, Release) {
    let origin = cluster.origin.as_ref().unwrap();
    let recipe = Recipe::faulty(version, "changes-format");
    let release = recipe.mint(&reference_node(), &origin.path(version)).await;
    (origin.url(version), release.unwrap())
}

async fn roll(
    cluster: &Cluster,
    version: &str,
    url: &str,
    sha256: &str,
    how: &[&str],
) -> std::process::Output {
    let roll = ["--yes", "roll", version, "--url", url, "--sha256", sha256];
    typed(cluster, "n2", &[&roll, &HASTE[..], how].concat()).await
}

fn address(cluster: &Cluster, host: usize) -> String {
    cluster.hosts[host].ports.database.address().to_string()
}

async fn write(cluster: &Cluster, key: &str) {
    for host in 0..3 {
        let body = json!({ "key": key, "value": key });
        let to = address(cluster, host);
        wait_for(PATIENCE, "a write is taken", async || {
            let answer = request("POST", &to, "/api/v1/kv/keys", Some(&body))
                .await
                .ok()?;
            (answer.status == 200).then_some(())
        })
        .await;
    }
}

async fn has(cluster: &Cluster, host: usize, key: &str) -> bool {
    let path = format!("/api/v1/kv/keys/{key}");
    let answer = request("GET", &address(cluster, host), &path, None).await;
    answer.unwrap().status == 200
}

/// With `--back-up-data`, both automatic and manual rollbacks restore the copy of the data
/// directory.
#[tokio::test(flavor = "multi_thread")]
async fn data_go_back_with_the_program_that_wrote_them() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    write(&cluster, "before").await;

    // The binary reports a different version than the plan expects, so it never serves clients and
    // is rolled back automatically.
    let (url, release) = offered(&cluster, "1.1.0").await;
    let refused = roll(&cluster, "1.0.5", &url, &release.sha256, COPIED).await;
    assert_eq!(refused.status.code(), Some(11), "{refused:?}");
    stage::all_healthy(&cluster, &observer).await;
    assert!(has(&cluster, 0, "before").await && has(&cluster, 2, "before").await);

    let rolled = roll(&cluster, "1.1.0", &url, &release.sha256, COPIED).await;
    assert!(rolled.status.success(), "{rolled:?}");
    assert!(has(&cluster, 1, "before").await);
    write(&cluster, "after").await;

    let status = typed(&cluster, "n1", &["status", "-o", "json"]).await;
    let summary: Summary = serde_json::from_slice(&status.stdout).unwrap();
    let written = summary.newest_update.unwrap().gives_up_writes_on;
    assert_eq!(
        written.len(),
        3,
        "the summary must list the nodes that would lose writes: {written:?}"
    );
    let back = typed(&cluster, "n1", &["--yes", "rollback"]).await;
    assert!(back.status.success(), "{back:?}");
    for host in 0..3 {
        assert!(has(&cluster, host, "before").await);
        assert!(!has(&cluster, host, "after").await);
        let set_aside = cluster.hosts[host]
            .database_dir()
            .join(".aegis-updates/given-up");
        assert!(set_aside.is_dir(), "{set_aside:?}");
    }
}

/// Sets every host's restore hook to `script`, which runs in the database directory with the
/// install path as `$1`.
fn restores_by(cluster: &Cluster, script: &str) {
    for host in &cluster.hosts {
        let text = std::fs::read_to_string(host.config_path()).unwrap();
        let text = text.replace("\nrestore =", "\n# restore =");
        let words = json!([
            "sh",
            "-c",
            format!("cd $0 && {script}"),
            host.database_dir(),
            host.install_path()
        ]);
        std::fs::write(
            host.config_path(),
            text.replace("[hooks]", &format!("[hooks]\nrestore = {words}")),
        )
        .unwrap();
    }
}

/// Runs `rollback --restore` without a restore hook, then with one that fails, then with one that
/// works.
#[tokio::test(flavor = "multi_thread")]
async fn the_databases_backups_lead_back_from_an_irreversible_release() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let says = async |words: &[&str], what: &str| {
        let output = typed(&cluster, "n1", words).await;
        let said = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        println!("$ {}\n{said}", words.join(" "));
        assert!(said.contains(what), "{what}");
        output.status.success()
    };
    let restore = ["--yes", "rollback", "--restore"];
    write(&cluster, "before").await;
    let (url, release) = offered(&cluster, "1.1.0").await;
    let how = ["--irreversible", "--snapshot", "--canary", "2"];
    roll(&cluster, "1.1.0", &url, &release.sha256, &how).await;
    write(&cluster, "after").await;
    assert!(!says(&["--yes", "rollback"], "--restore").await);

    assert!(!says(&restore, "adapter_cannot").await);
    stage::all_healthy(&cluster, &observer).await;

    restores_by(&cluster, "rm -f data.log && echo the tape tore && false");
    assert!(!says(&restore, "tore").await);
    says(&["status"], "its restore failed").await;
    says(&["status"], "rollback p-1 --restore").await;
    let mut serving = 0;
    for host in 0..3 {
        serving += usize::from(
            request("GET", &address(&cluster, host), "/health", None)
                .await
                .is_ok(),
        );
    }
    assert_eq!(
        serving, 2,
        "a failed restore must keep its node down and stop the rollback"
    );

    // Make the binary executable, as it is after a successful restore on which the database then
    // failed to start.
    for host in &cluster.hosts {
        std::fs::set_permissions(host.install_path(), Permissions::from_mode(0o755)).unwrap();
    }
    restores_by(&cluster, "test ! -x $1 && cp backups/$BACKUP/data.log .");
    assert!(says(&restore, "1.0.0").await);
    let mut untouched = 0;
    for host in 0..3 {
        assert!(has(&cluster, host, "before").await);
        untouched += usize::from(has(&cluster, host, "after").await);
    }
    assert_eq!(
        untouched, 1,
        "the node that was never updated keeps its data"
    );
    says(&["status"], "1.1.0 was rolled back").await;
    assert!(!says(&restore, "nothing_to_roll_back").await);
}
