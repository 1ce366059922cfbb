//! Tests signed releases through the CLI: rolling by version alone, revocation, update windows, and
//! forgery by an attacker who controls the web server or a cluster host.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{HASTE, PATIENCE, told, typed};
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};

use crate::rolls::NAMES;
use crate::workshop::Workshop;

/// Runs `release trust` with this root file, for the repository `name` at the origin.
pub async fn trusts(cluster: &Cluster, on: &str, root: &str, name: &str) -> std::process::Output {
    let url = cluster.origin.as_ref().unwrap().url(name);
    typed(
        cluster,
        on,
        &["--yes", "release", "trust", root, "--at", &url],
    )
    .await
}

async fn roll(cluster: &Cluster, on: &str, what: &[&str]) -> (bool, String) {
    let words = [&["--yes", "roll"], what, &HASTE[..]].concat();
    let done = typed(cluster, on, &words).await;
    let said = String::from_utf8_lossy(&done.stderr) + String::from_utf8_lossy(&done.stdout);
    (done.status.success(), said.into_owned())
}

pub async fn summary(cluster: &Cluster) -> Value {
    let read = cluster.api.get("/summary", PATIENCE).await;
    read.unwrap_or_default()
}

pub fn versions(summary: &Value) -> Vec<&str> {
    let nodes = summary["nodes"].as_array().into_iter().flatten();
    nodes.filter_map(|node| node["version"].as_str()).collect()
}

/// Rolls a signed release by version, then revokes releases that are installed, being rolled and
/// being staged.
#[tokio::test(flavor = "multi_thread")]
async fn a_version_is_typed_and_a_revocation_is_heard() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let workshop = Workshop::new(&cluster, "releases").await;
    let signed = workshop.sign("1.1.0").await;
    let trusted = trusts(&cluster, "n1", &workshop.root(), "releases").await;
    assert!(trusted.status.success(), "{trusted:?}");
    let origin = cluster.origin.as_ref().unwrap();
    let before = origin.sent();
    let (rolled, said) = roll(&cluster, "n2", &["1.1.0"]).await;
    assert!(rolled, "{said}");
    let size = std::fs::metadata(&signed).unwrap().len();
    let sent = origin.sent() - before;
    println!("the origin sent {sent} bytes for a release of {size} on three hosts");
    assert!(sent * 10 < size * 11, "{sent} of {size}");
    assert_eq!(versions(&summary(&cluster).await), ["1.1.0"; 3]);

    // Revoked while installed: the databases keep serving, and the summary suggests a rollback
    // command.
    workshop.revoke("1.1.0").await;
    let revoked = async || {
        let summary = summary(&cluster).await;
        let mut waits = summary["waits"].as_array().into_iter().flatten().cloned();
        waits.find(|wait| wait["code"] == "revoked")
    };
    wait_until(PATIENCE, "the summary reports the revocation", async || {
        revoked().await.is_some()
    })
    .await;
    let command = revoked().await.unwrap()["help"][0]["command"].clone();
    let command = command.as_str().unwrap().to_owned();
    assert!(command.starts_with("aegis-updates rollback"), "{command}");
    let words: Vec<&str> = command.split(' ').skip(1).chain(["--yes"]).collect();
    told(&cluster, "n3", &words).await;
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);
    let (rolled, said) = roll(&cluster, "n2", &["1.1.0"]).await;
    assert!(!rolled && said.contains("it loses writes"), "{said}");

    // Revoked during the roll: all nodes roll back automatically.
    workshop.sign("1.2.0").await;
    let begun = async {
        let leaves = async || {
            let nodes = summary(&cluster).await;
            versions(&nodes).contains(&"1.2.0")
        };
        wait_until(PATIENCE, "a node has it", leaves).await;
        workshop.revoke("1.2.0").await;
    };
    let ((rolled, said), ()) = tokio::join!(roll(&cluster, "n2", &["1.2.0"]), begun);
    assert!(!rolled && said.contains("it loses writes"), "{said}");
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);

    // Revoked during staging: no database is restarted.
    workshop.sign("1.3.0").await;
    origin.hold(Some("-1.3.0-"));
    let starts = || NAMES.map(|name| observer.record().starts(name, 0));
    let before = starts();
    let staging = async {
        let stages = async || !summary(&cluster).await["progress"].is_null();
        wait_until(PATIENCE, "it is being staged", stages).await;
        workshop.revoke("1.3.0").await;
    };
    let ((rolled, said), ()) = tokio::join!(roll(&cluster, "n3", &["1.3.0"]), staging);
    assert!(!rolled && said.contains("it loses writes"), "{said}");
    assert_eq!(starts(), before);
    origin.hold(None);
    each_scope_leaves_as_it_prefers(&cluster, &workshop).await;
}

/// Revokes a release that two scopes run. One rolls back automatically, and the other stays failed
/// until an operator rolls it back.
async fn each_scope_leaves_as_it_prefers(cluster: &Cluster, workshop: &Workshop<'_>) {
    for (name, nodes, rollback) in [("shop", "n1", "automatic"), ("bank", "n2,n3", "manual")] {
        let set = [
            "scope",
            "set",
            name,
            "--nodes",
            nodes,
            "--rollback",
            rollback,
        ];
        told(cluster, "n1", &set).await;
    }
    workshop.sign("1.4.0").await;
    let (rolled, said) = roll(cluster, "n2", &["1.4.0"]).await;
    assert!(rolled && said.contains("stays in place"), "{said}");
    workshop.revoke("1.4.0").await;
    let stands = async |wanted: Value| {
        wait_until(PATIENCE, &format!("scopes are {wanted}"), async || {
            let read = cluster
                .api
                .get("/scopes", PATIENCE)
                .await
                .unwrap_or_default();
            let all = read["scopes"].as_array().into_iter().flatten();
            let stands = |one: &Value| json!([one["residency"], one["transition"], one["failure"]]);
            all.map(stands).collect::<Value>() == wanted
        })
        .await;
    };
    let [stays, left] =
        ["target_only", "legacy_only"].map(|runs| json!([runs, "idle", "release_revoked"]));
    stands(json!([stays, left])).await;
    told(cluster, "n3", &["--yes", "rollback"]).await;
    stands(json!([left, left])).await;
}

/// Hosts fetch a release in advance, because the update window may be short and the origin slow.
#[tokio::test(flavor = "multi_thread")]
async fn what_will_be_rolled_lies_on_every_host_before_its_time() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let workshop = Workshop::new(&cluster, "releases").await;
    let later = ["--not-before", "2999-01-01T00:00"];
    let signed = workshop.sign_with("1.1.0", &later).await;
    let origin = cluster.origin.as_ref().unwrap();
    let before = origin.sent();
    let trusted = trusts(&cluster, "n1", &workshop.root(), "releases").await;
    assert!(trusted.status.success(), "{trusted:?}");
    let hours = ["--yes", "policy", "set", "--window", "daily 00:00-00:00"];
    told(&cluster, "n2", &hours).await;
    let bytes = std::fs::read(&signed).unwrap();
    let name = Digest::of(&bytes).to_string();
    wait_until(PATIENCE, "every host has it", async || {
        let mut hosts = cluster.hosts.iter();
        hosts.all(|host| {
            host.directory
                .join("updater/artifacts")
                .join(&name)
                .exists()
        })
    })
    .await;
    let sent = origin.sent() - before;
    assert!(
        sent * 10 < bytes.len() as u64 * 12,
        "{sent} of {}",
        bytes.len()
    );
    let summary = summary(&cluster).await;
    assert!(summary["progress"].is_null(), "{summary}");
    assert_eq!(versions(&summary), ["1.0.0"; 3]);

    let shown = typed(&cluster, "n3", &["release", "show", "v1.1.0", "-o", "json"]).await;
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["activation"]["decision"], "defer", "{shown}");
    assert_eq!(shown["activation"]["reasons"][0]["code"], "too_early");
    let judged = typed(
        &cluster,
        "n1",
        &["policy", "evaluate", "1.1.0", "-o", "name"],
    )
    .await;
    assert_eq!(
        (judged.status.code(), &judged.stdout[..]),
        (Some(3), &b"defer\n"[..])
    );
    let shown = typed(&cluster, "n1", &["policy", "get", "-o", "json"]).await;
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["activation"]["window"], hours[4], "{shown}");
    for (built, code) in [(signed, 0), (reference_node(), 3)] {
        let verify = [
            "release",
            "verify",
            "1.1.0",
            "--rebuilt",
            built.to_str().unwrap(),
        ];
        let done = typed(&cluster, "n1", &verify).await;
        assert_eq!(done.status.code(), Some(code), "{done:?}");
    }
}

/// Without any `roll` command, the cluster installs a signed release and rolls it back when it is
/// revoked.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "two rolls at an operator's pace take five minutes: cargo test --test daemons hours -- --ignored"]
async fn within_its_hours_a_cluster_follows_its_repository() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let workshop = Workshop::new(&cluster, "releases").await;
    workshop.sign("1.1.0").await;
    let trusted = trusts(&cluster, "n1", &workshop.root(), "releases").await;
    assert!(trusted.status.success(), "{trusted:?}");
    let hours = ["--yes", "policy", "set", "--window", "daily 00:00-00:00"];
    told(&cluster, "n2", &hours).await;
    let runs = async |version: &str| {
        let what = format!("every node runs {version}");
        wait_until(5 * PATIENCE, &what, async || {
            let summary = summary(&cluster).await;
            summary["progress"].is_null() && versions(&summary) == [version; 3]
        })
        .await;
    };
    runs("1.1.0").await;
    workshop.revoke("1.1.0").await;
    runs("1.0.0").await;
}

/// An attacker who controls n3 proposes an unsigned binary and then a repository with another root,
/// and the other hosts reject both.
#[tokio::test(flavor = "multi_thread")]
async fn a_hostile_host_gives_no_other_a_binary() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let hostile = cluster.host("n3").unwrap().config_path();
    let text = std::fs::read_to_string(&hostile).unwrap();
    let lax = text.replace("allow_unsigned = false", "allow_unsigned = true");
    assert_ne!(text, lax);
    std::fs::write(&hostile, lax).unwrap();
    cluster.host_mut("n3").unwrap().stop().await.unwrap();
    cluster.start_daemon("n3").unwrap();
    cluster.answers("n3").await.unwrap();

    let workshop = Workshop::new(&cluster, "releases").await;
    let signed = workshop.sign("1.1.0").await;
    let trusted = trusts(&cluster, "n1", &workshop.root(), "releases").await;
    assert!(trusted.status.success(), "{trusted:?}");
    // Wait until every host has stored the root.
    wait_until(PATIENCE, "all have the root", async || {
        let mut hosts = cluster.hosts.iter();
        hosts.all(|host| host.directory.join("updater/trust/root.json").exists())
    })
    .await;

    // An unsigned binary, given by URL and digest, through a daemon that allows it.
    let forged = cluster.origin.as_ref().unwrap().path("forged");
    let recipe = Recipe::sound("6.6.6");
    let release = recipe.mint(&reference_node(), &forged).await.unwrap();
    let url = cluster.origin.as_ref().unwrap().url("forged");
    let unsigned = ["6.6.6", "--url", &url, "--sha256", &release.sha256];
    let (rolled, said) = roll(&cluster, "n1", &unsigned).await;
    assert!(!rolled && said.contains("has no signed release"), "{said}");
    let (rolled, said) = roll(&cluster, "n3", &unsigned).await;
    assert!(
        !rolled && said.contains("is not a signed release"),
        "{said}"
    );

    // A complete, correctly signed repository under the attacker's own root.
    let own = Workshop::new(&cluster, "own").await;
    own.sign("6.6.6").await;
    let replaced = trusts(&cluster, "n1", &own.root(), "own").await;
    assert!(!replaced.status.success());
    let root = std::fs::read_to_string(own.root()).unwrap();
    let url = cluster.origin.as_ref().unwrap().url("own");
    // Overwrite the root file. If it were deleted, the daemon would immediately restore the
    // cluster's root.
    let broken_into = &cluster.host("n3").unwrap().directory;
    std::fs::write(broken_into.join("updater/trust/root.json"), &root).unwrap();
    let api = cluster.host("n3").unwrap().ports.api.address();
    let body = json!({ "url": url, "root": root });
    let put = cluster
        .api
        .at(&api, "POST", "/roots", Some(&body), Some("own"));
    let put = put.await.unwrap();
    assert!(put.status.is_success(), "{put:?}");
    let (rolled, said) = roll(&cluster, "n3", &["6.6.6"]).await;
    assert!(
        !rolled && said.contains("failed to verify the release repository"),
        "{said}"
    );

    for host in &cluster.hosts {
        let staged = host
            .directory
            .join("updater/artifacts")
            .join(&release.sha256);
        assert!(
            host.name == "n3" || !staged.exists(),
            "{} staged it",
            host.name
        );
    }
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);
    assert!(signed.exists());
}
