//! Tests signed releases through the CLI, on three real daemons (n1 to n3) that start with database
//! version 1.0.0: rolling by version alone, revocation, update windows, and forgery by an attacker
//! who controls a cluster host.
//!
//! The origin is the test's web server, which hosts the signed repository. A repository's root is
//! the metadata file that lists its trusted keys. "it loses writes" is the reason that
//! `SignedRepository::revoke` gives.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};

use crate::roll_tracker::NAMES;
use crate::signed_repository::SignedRepository;

/// Runs `release trust` with this root file, for the repository `name` at the origin.
async fn trust_repository(
    cluster: &Cluster,
    host_name: &str,
    root: &str,
    name: &str,
) -> std::process::Output {
    let url = cluster.origin.as_ref().unwrap().url(name);
    run_cli(
        cluster,
        host_name,
        &["--yes", "release", "trust", root, "--at", &url],
    )
    .await
}

/// Runs `roll` on a host, and returns whether it succeeded and its output.
async fn roll(cluster: &Cluster, host_name: &str, arguments: &[&str]) -> (bool, String) {
    let cli_arguments = [&["--yes", "roll"], arguments, &FAST_ROLL_FLAGS[..]].concat();
    let result = run_cli(cluster, host_name, &cli_arguments).await;
    let output = String::from_utf8_lossy(&result.stderr) + String::from_utf8_lossy(&result.stdout);
    (result.status.success(), output.into_owned())
}

/// Returns the cluster's status summary, or null if the request fails. Its `progress` field is null
/// while no plan is running.
pub async fn summary(cluster: &Cluster) -> Value {
    let response = cluster.api.get("/summary", WAIT_TIMEOUT).await;
    response.unwrap_or_default()
}

/// Returns the database version of each node in the summary.
pub fn versions(summary: &Value) -> Vec<&str> {
    let nodes = summary["nodes"].as_array().into_iter().flatten();
    nodes.filter_map(|node| node["version"].as_str()).collect()
}

/// Rolls a signed release by version, then revokes releases that are installed, being rolled and
/// being staged.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn signed_release_rolls_by_version_and_can_be_revoked() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    // Sign a release, trust its repository, and roll it by version alone.
    let repository = SignedRepository::new(&cluster, "releases").await;
    let signed_binary = repository.sign("1.1.0").await;
    trust_releases(&cluster, &repository).await;
    let origin = cluster.origin.as_ref().unwrap();
    let before = origin.bytes_sent();
    let (succeeded, output) = roll(&cluster, "n2", &["1.1.0"]).await;
    assert!(succeeded, "{output}");
    let size = std::fs::metadata(&signed_binary).unwrap().len();
    let sent = origin.bytes_sent() - before;
    println!("the origin sent {sent} bytes for a release of {size} on three hosts");
    // The hosts share the release, so the origin sends less than 1.1 copies.
    assert!(sent * 10 < size * 11, "{sent} of {size}");
    assert_eq!(versions(&summary(&cluster).await), ["1.1.0"; 3]);

    // Revoked while installed: the databases keep serving, and the summary suggests a rollback
    // command.
    repository.revoke("1.1.0").await;
    let find_revocation = async || {
        let summary = summary(&cluster).await;
        let mut waits = summary["waits"].as_array().into_iter().flatten().cloned();
        waits.find(|wait| wait["code"] == "revoked")
    };
    wait_until(
        WAIT_TIMEOUT,
        "the summary reports the revocation",
        async || find_revocation().await.is_some(),
    )
    .await;
    let command = find_revocation().await.unwrap()["help"][0]["command"].clone();
    let command = command.as_str().unwrap().to_owned();
    assert!(command.starts_with("aegis-updates rollback"), "{command}");
    let cli_arguments: Vec<&str> = command.split(' ').skip(1).chain(["--yes"]).collect();
    run_cli_ok(&cluster, "n3", &cli_arguments).await;
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);
    let (succeeded, output) = roll(&cluster, "n2", &["1.1.0"]).await;
    assert!(!succeeded && output.contains("it loses writes"), "{output}");

    // Revoked during the roll: all nodes roll back automatically.
    repository.sign("1.2.0").await;
    let revoke_mid_roll = async {
        let has_updated_node = async || {
            let current_summary = summary(&cluster).await;
            versions(&current_summary).contains(&"1.2.0")
        };
        wait_until(WAIT_TIMEOUT, "a node runs 1.2.0", has_updated_node).await;
        repository.revoke("1.2.0").await;
    };
    let ((succeeded, output), ()) = tokio::join!(roll(&cluster, "n2", &["1.2.0"]), revoke_mid_roll);
    assert!(!succeeded && output.contains("it loses writes"), "{output}");
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);

    // Revoked during staging: no database is restarted.
    repository.sign("1.3.0").await;
    origin.block_downloads(Some("-1.3.0-"));
    let starts = || NAMES.map(|name| observer.observations().starts(name, 0));
    let before = starts();
    let revoke_during_staging = async {
        let is_staging = async || !summary(&cluster).await["progress"].is_null();
        wait_until(WAIT_TIMEOUT, "the plan is staging the release", is_staging).await;
        repository.revoke("1.3.0").await;
    };
    let ((succeeded, output), ()) =
        tokio::join!(roll(&cluster, "n3", &["1.3.0"]), revoke_during_staging);
    assert!(!succeeded && output.contains("it loses writes"), "{output}");
    assert_eq!(starts(), before);
    origin.block_downloads(None);
    check_scope_rollback_policies(&cluster, &repository).await;
}

/// Revokes a release that two scopes run. One rolls back automatically, and the other stays failed
/// until an operator rolls it back.
async fn check_scope_rollback_policies(cluster: &Cluster, repository: &SignedRepository<'_>) {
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
        run_cli_ok(cluster, "n1", &set).await;
    }
    repository.sign("1.4.0").await;
    let (succeeded, output) = roll(cluster, "n2", &["1.4.0"]).await;
    assert!(succeeded && output.contains("stays in place"), "{output}");
    repository.revoke("1.4.0").await;
    // Waits until the scopes, in name order (bank, shop), have these states.
    let scope_states = async |expected: Value| {
        wait_until(
            WAIT_TIMEOUT,
            &format!("scopes are {expected}"),
            async || {
                let response = cluster
                    .api
                    .get("/scopes", WAIT_TIMEOUT)
                    .await
                    .unwrap_or_default();
                let scopes = response["scopes"].as_array().into_iter().flatten();
                let scope_states = |scope: &Value| {
                    json!([scope["residency"], scope["transition"], scope["failure"]])
                };
                scopes.map(scope_states).collect::<Value>() == expected
            },
        )
        .await;
    };
    // `target_only` means that a scope runs the new release, and `legacy_only` the previous one.
    let [on_revoked, on_previous] = ["target_only", "legacy_only"]
        .map(|residency| json!([residency, "idle", "release_revoked"]));
    scope_states(json!([on_revoked, on_previous])).await;
    run_cli_ok(cluster, "n3", &["--yes", "rollback"]).await;
    scope_states(json!([on_previous, on_previous])).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn unattended_rollback_warns_of_a_revoked_target() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let repository = SignedRepository::new(&cluster, "releases").await;
    repository.sign("1.1.0").await;
    repository.sign("1.2.0").await;
    trust_releases(&cluster, &repository).await;
    for version in ["1.1.0", "1.2.0"] {
        let (succeeded, output) = roll(&cluster, "n1", &[version]).await;
        assert!(succeeded, "{output}");
    }
    repository.revoke("1.1.0").await;
    let is_known = async || summary(&cluster).await["newest_update"]["back_to_revoked"].is_string();
    wait_until(WAIT_TIMEOUT, "the revocation is known", is_known).await;
    let output = run_cli(&cluster, "n1", &["--yes", "rollback"]).await;
    let warning = "warning: 1.1.0: its publisher has revoked it: it loses writes";
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert!(stderr.contains(warning), "{stderr}");
}

/// Hosts fetch a release in advance, because the update window may be short and the origin slow.
#[tokio::test(flavor = "multi_thread")]
async fn release_is_prefetched_before_its_activation_time() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let repository = SignedRepository::new(&cluster, "releases").await;
    let not_before_flags = ["--not-before", "2999-01-01T00:00"];
    let signed_binary = repository.sign_with("1.1.0", &not_before_flags).await;
    let origin = cluster.origin.as_ref().unwrap();
    let before = origin.bytes_sent();
    trust_releases(&cluster, &repository).await;
    // This update window is always open, so only `--not-before` delays the roll.
    let set_window = ["--yes", "policy", "set", "--window", "daily 00:00-00:00"];
    run_cli_ok(&cluster, "n2", &set_window).await;
    let bytes = std::fs::read(&signed_binary).unwrap();
    let artifact_name = Digest::of(&bytes).to_string();
    wait_until(
        WAIT_TIMEOUT,
        "every host has downloaded the release",
        async || {
            let mut hosts = cluster.hosts.iter();
            hosts.all(|host| {
                host.directory
                    .join("updater/artifacts")
                    .join(&artifact_name)
                    .exists()
            })
        },
    )
    .await;
    // The origin sent less than 1.2 copies, and no update has started.
    let sent = origin.bytes_sent() - before;
    assert!(
        sent * 10 < bytes.len() as u64 * 12,
        "{sent} of {}",
        bytes.len()
    );
    let summary = summary(&cluster).await;
    assert!(summary["progress"].is_null(), "{summary}");
    assert_eq!(versions(&summary), ["1.0.0"; 3]);

    // The CLI reports that the release is deferred.
    let shown = run_cli(&cluster, "n3", &["release", "show", "v1.1.0", "-o", "json"]).await;
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["activation"]["decision"], "defer", "{shown}");
    assert_eq!(shown["activation"]["reasons"][0]["code"], "too_early");
    let evaluated = run_cli(
        &cluster,
        "n1",
        &["policy", "evaluate", "1.1.0", "-o", "name"],
    )
    .await;
    // Here and below, exit code 3 means that the check returned "no".
    assert_eq!(
        (evaluated.status.code(), &evaluated.stdout[..]),
        (Some(3), &b"defer\n"[..])
    );
    let shown = run_cli(&cluster, "n1", &["policy", "get", "-o", "json"]).await;
    let shown: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!(shown["activation"]["window"], set_window[4], "{shown}");
    // `release verify --rebuilt` accepts the signed binary and rejects a different one.
    for (built, code) in [(signed_binary, 0), (reference_node(), 3)] {
        let verify = [
            "release",
            "verify",
            "1.1.0",
            "--rebuilt",
            built.to_str().unwrap(),
        ];
        let result = run_cli(&cluster, "n1", &verify).await;
        assert_eq!(result.status.code(), Some(code), "{result:?}");
    }
}

/// Without any `roll` command, the cluster installs a signed release and rolls it back when it is
/// revoked.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "two rolls at an operator's pace take five minutes: cargo xtask suites window-hours"]
async fn cluster_follows_repository_within_window_hours() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let repository = SignedRepository::new(&cluster, "releases").await;
    repository.sign("1.1.0").await;
    trust_releases(&cluster, &repository).await;
    // This update window is always open.
    let set_window = ["--yes", "policy", "set", "--window", "daily 00:00-00:00"];
    run_cli_ok(&cluster, "n2", &set_window).await;
    let wait_for_version = async |version: &str| {
        let description = format!("every node runs {version}");
        wait_until(5 * WAIT_TIMEOUT, &description, async || {
            let summary = summary(&cluster).await;
            summary["progress"].is_null() && versions(&summary) == [version; 3]
        })
        .await;
    };
    wait_for_version("1.1.0").await;
    repository.revoke("1.1.0").await;
    wait_for_version("1.0.0").await;
}

/// An attacker who controls n3 proposes an unsigned binary and then a repository with another root,
/// and the other hosts reject both.
#[tokio::test(flavor = "multi_thread")]
async fn compromised_host_cannot_distribute_a_binary() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    // The attacker reconfigures n3's daemon to allow unsigned binaries.
    let config_file = cluster.host("n3").unwrap().config_path();
    let text = std::fs::read_to_string(&config_file).unwrap();
    let permissive_config = text.replace("allow_unsigned = false", "allow_unsigned = true");
    assert_ne!(text, permissive_config);
    std::fs::write(&config_file, permissive_config).unwrap();
    cluster.restart_daemon("n3").await;

    let repository = SignedRepository::new(&cluster, "releases").await;
    let signed_binary = repository.sign("1.1.0").await;
    trust_releases(&cluster, &repository).await;
    // Wait until every host has stored the root.
    wait_until(WAIT_TIMEOUT, "every host has stored the root", async || {
        let mut hosts = cluster.hosts.iter();
        hosts.all(|host| host.directory.join("updater/trust/root.json").exists())
    })
    .await;

    // Attack 1: an unsigned binary, given by URL and digest. n1 rejects the request. n3 accepts it,
    // but the roll fails on the other hosts.
    let forged = cluster.origin.as_ref().unwrap().path("forged");
    let recipe = Recipe::healthy("6.6.6");
    let release = recipe.build(&reference_node(), &forged).await.unwrap();
    let url = cluster.origin.as_ref().unwrap().url("forged");
    let unsigned = ["6.6.6", "--url", &url, "--sha256", &release.sha256];
    let (succeeded, output) = roll(&cluster, "n1", &unsigned).await;
    assert!(
        !succeeded && output.contains("has no signed release"),
        "{output}"
    );
    let (succeeded, output) = roll(&cluster, "n3", &unsigned).await;
    assert!(
        !succeeded && output.contains("is not a signed release"),
        "{output}"
    );

    // Attack 2: a complete, correctly signed repository under the attacker's own root.
    let attacker_repository = SignedRepository::new(&cluster, "own").await;
    attacker_repository.sign("6.6.6").await;
    let replaced = trust_repository(&cluster, "n1", &attacker_repository.root(), "own").await;
    assert!(!replaced.status.success());
    let root = std::fs::read_to_string(attacker_repository.root()).unwrap();
    let url = cluster.origin.as_ref().unwrap().url("own");
    // Overwrite the root file. If it were deleted, the daemon would immediately restore the
    // cluster's root.
    let compromised_directory = &cluster.host("n3").unwrap().directory;
    std::fs::write(compromised_directory.join("updater/trust/root.json"), &root).unwrap();
    let api = cluster.host("n3").unwrap().ports.api.address();
    let body = json!({ "url": url, "root": root });
    let root_response = cluster
        .api
        .request(&api, "POST", "/roots", Some(&body), Some("own"));
    let root_response = root_response.await.unwrap();
    assert!(root_response.status.is_success(), "{root_response:?}");
    let (succeeded, output) = roll(&cluster, "n3", &["6.6.6"]).await;
    assert!(
        !succeeded && output.contains("failed to verify the release repository"),
        "{output}"
    );

    // No honest host has downloaded the forged binary, and no database was updated.
    for host in &cluster.hosts {
        let staged = host
            .directory
            .join("updater/artifacts")
            .join(&release.sha256);
        assert!(
            host.name == "n3" || !staged.exists(),
            "{} staged the forged binary",
            host.name
        );
    }
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);
    assert!(signed_binary.exists());
}

/// Makes the cluster trust the repository `releases`.
pub async fn trust_releases(cluster: &Cluster, repository: &SignedRepository<'_>) {
    let output = trust_repository(cluster, "n1", &repository.root(), "releases").await;
    assert!(output.status.success(), "{output:?}");
}
