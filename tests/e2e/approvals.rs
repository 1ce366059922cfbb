//! Tests plan approvals in a scope that has named approvers. The API calls such a scope a
//! `ManagedQuorum`, and reports its nodes as `LegacyOnly` on the old release and `TargetOnly` on
//! the new one. `p-1` is the ID of a cluster's first plan.
//!
//! Also tests cache reads on a member that has no Raft quorum.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use aegis_updates_api::scopes::ScopeKind;
use aegis_updates_cluster::state_machine::scope_status::{Residency, Transition};
use aegis_updates_host_release::keys;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{
    FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli, run_cli_ok, scope_status,
};
use aegis_updates_testbed::support::programs::assert_prints;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::roll_tracker::NAMES;
use crate::signed_releases::{summary, versions};

/// How long one approver withholds approval. Longer than any of the daemon's own timeouts.
const APPROVAL_DELAY: Duration = Duration::from_secs(60);
/// Interval between attempts to start the plan without that approval.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// An approver, with the paths of their token file and signing key.
pub struct Approver {
    pub token: String,
    pub key: String,
}

impl Approver {
    pub async fn new(cluster: &Cluster, name: &str) -> Self {
        let key_path = cluster.hosts[0].directory.join(name);
        let key = key_path.display().to_string();
        run_cli_ok(cluster, "n1", &["release", "keygen", &key]).await;
        let public = format!("{key}.pub");
        let create = [
            "token", "create", "--role", "approver", "--id", name, "--key", &public,
        ];
        let created = run_cli(cluster, "n1", &create).await;
        assert!(created.status.success(), "{created:?}");
        let token = format!("{key}.token");
        std::fs::write(&token, &created.stdout).unwrap();
        Self { token, key }
    }

    async fn approve_with_cli(&self, cluster: &Cluster) -> Output {
        let approve = ["plan", "approve", "p-1", "--key", &self.key];
        let arguments = [&["--yes", "--token-file", &self.token], &approve[..]].concat();
        run_cli(cluster, "n2", &arguments).await
    }

    /// Returns an API client that uses this approver's token.
    pub fn api(&self, cluster: &Cluster) -> Api {
        let token = std::fs::read_to_string(&self.token).unwrap();
        Api {
            token: token.trim().to_owned(),
            ..cluster.api.clone()
        }
    }

    /// Builds a signed approval request, as an external program would.
    pub async fn sign_approval(
        &self,
        cluster: &Cluster,
        plan: &str,
        revision: u64,
        release: &Release,
    ) -> Value {
        let response = cluster.get("/cluster").await;
        let (
            cluster_id,
            Release {
                version, sha256, ..
            },
        ) = (response["cluster"].as_str().unwrap(), release);
        let statement = format!(
            "aegis-updates: I approve\ncluster {cluster_id}\nplan {plan}\nrevision {revision}\n\
             version {version}\nsha256 {sha256}\n"
        );
        let signature = keys::signature(Path::new(&self.key), statement.as_bytes()).await;
        json!({ "revision": revision, "signature": Base64::from(signature.unwrap()) })
    }

    /// Submits an approval of p-1 under the idempotency key `key`. Returns the error message if it
    /// is rejected.
    async fn submit_approval(
        &self,
        cluster: &Cluster,
        approval: &Value,
        key: &str,
    ) -> Option<String> {
        let api = self.api(cluster);
        let response = api.post("/plans/p-1/approvals", approval, key, WAIT_TIMEOUT);
        response.await.err().map(|refused| refused.to_string())
    }
}

pub async fn set_approvers(cluster: &Cluster, scope: &str, nodes: &str, approvers: &str) {
    let set = [
        "scope",
        "set",
        scope,
        "--nodes",
        nodes,
        "--approvers",
        approvers,
    ];
    run_cli_ok(cluster, "n1", &set).await;
}

/// Creates p-1 for the scope `payments`. The plan then waits for approvals.
async fn propose_plan(cluster: &Cluster) -> Release {
    let recipe = Recipe::healthy("1.1.0");
    let (release, url) = cluster.publish(&recipe, "server").await.unwrap();
    let roll = ["--yes", "roll", "1.1.0", "--url", &url, "--detach"];
    let plan_flags = ["--sha256", &release.sha256, "--scope", "payments"];
    let roll = [&roll[..], &plan_flags, &FAST_ROLL_FLAGS[..]].concat();
    // The control socket does not identify the caller, who could be one of the approvers, so a
    // token is required.
    let anonymous_roll = run_cli(cluster, "n3", &roll).await;
    assert_prints(&anonymous_roll.stderr, &["--token-file"]);
    let create_token = ["token", "create", "--role", "operator", "--id", "dora"];
    let dora = cluster.hosts[0].directory.join("dora.token");
    std::fs::write(&dora, run_cli(cluster, "n1", &create_token).await.stdout).unwrap();
    let as_dora = ["--token-file", dora.to_str().unwrap()];
    let rolled = run_cli(cluster, "n3", &[&as_dora, &roll[..]].concat()).await;
    // Exit code 13: the plan has not started.
    assert_eq!(rolled.status.code(), Some(13), "{rolled:?}");
    release
}

/// Asserts that p-1 cannot start, and that exactly these approvals are missing.
async fn assert_missing_approvals(cluster: &Cluster, missing: &[&str]) {
    let execute_output = run_cli(cluster, "n1", &["plan", "execute", "p-1"]).await;
    let message = String::from_utf8_lossy(&execute_output.stderr).into_owned();
    assert!(message.contains("not_approved"), "{execute_output:?}");
    let response = cluster.get("/plans/p-1").await;
    assert_eq!(response["plan"]["approvals_missing"], json!(missing));
    let scope = scope_status(cluster, "payments").await;
    assert_eq!(
        (scope.kind, scope.residency, scope.transition),
        (
            ScopeKind::ManagedQuorum,
            Residency::LegacyOnly,
            Transition::AwaitingCutover
        )
    );
}

async fn restart_leader(cluster: &mut Cluster) {
    let leader = cluster.leader().await.unwrap();
    cluster.kill_daemon(&leader).await;
    wait_until(WAIT_TIMEOUT, "another member is the leader", async || {
        cluster
            .leader()
            .await
            .is_ok_and(|current| current != leader)
    })
    .await;
    cluster.start_and_wait(&leader).await;
}

/// Checks that only current approvers of the scope can approve, and only for the current revision.
///
/// Anna, Ben and Carl approve for `payments`, Erik for `search`, and Frank for no scope. Returns
/// Ben, whose approval is the only one still missing.
async fn check_invalid_approvals(cluster: &Cluster) -> Approver {
    let anna = Approver::new(cluster, "anna").await;
    let ben = Approver::new(cluster, "ben").await;
    let carl = Approver::new(cluster, "carl").await;
    let erik = Approver::new(cluster, "erik").await;
    let frank = Approver::new(cluster, "frank").await;
    set_approvers(cluster, "payments", "n1,n2", "anna,ben,carl").await;
    set_approvers(cluster, "search", "n3", "erik").await;
    let release = propose_plan(cluster).await;
    let sign = async |signer: &Approver, revision| {
        signer
            .sign_approval(cluster, "p-1", revision, &release)
            .await
    };

    // Editing the plan creates revision 2, which voids Ben's approval of revision 1.
    let old_approval = sign(&ben, 1).await;
    assert_eq!(
        ben.submit_approval(cluster, &old_approval, "first").await,
        None
    );
    assert_missing_approvals(cluster, &["anna", "carl"]).await;
    run_cli_ok(cluster, "n1", &["plan", "edit", "p-1", "--soak", "500ms"]).await;
    assert_missing_approvals(cluster, &["anna", "ben", "carl"]).await;
    let carl_approval = sign(&carl, 2).await;
    assert_eq!(
        carl.submit_approval(cluster, &carl_approval, "second")
            .await,
        None
    );
    assert_missing_approvals(cluster, &["anna", "ben"]).await;
    run_cli_ok(cluster, "n1", &["--yes", "token", "revoke", "carl"]).await;

    // Each of these approvals must be rejected. This one presents Ben's signature of revision 1 as
    // one of revision 2.
    let relabelled = json!({ "revision": 2, "signature": old_approval["signature"] });
    let (not_approver_error, bad_signature_error) = (
        "can approve plans for these nodes (not_an_approver)",
        "or this plan (not_an_approver)",
    );
    for (case, approver, approval, expected_error) in [
        (
            "a-non-member",
            &frank,
            sign(&frank, 2).await,
            not_approver_error,
        ),
        (
            "of-another-scope",
            &erik,
            sign(&erik, 2).await,
            not_approver_error,
        ),
        (
            "a-revoked-member",
            &carl,
            carl_approval.clone(),
            "revoked (unauthorized)",
        ),
        (
            "signed-by-another-approver",
            &ben,
            carl_approval,
            bad_signature_error,
        ),
        (
            "an-older-revision",
            &ben,
            old_approval,
            "(revision_mismatch)",
        ),
        (
            "old-signature-with-new-revision",
            &ben,
            relabelled,
            bad_signature_error,
        ),
    ] {
        let message = approver
            .submit_approval(cluster, &approval, case)
            .await
            .expect(case);
        println!("{case}: {message}");
        assert!(message.ends_with(expected_error), "{case}: {message}");
    }
    let approved = anna.approve_with_cli(cluster).await;
    assert!(approved.status.success(), "{approved:?}");
    // Revoking Carl's token voided his approval. The scope requires it until he is removed from the
    // approvers.
    assert_missing_approvals(cluster, &["ben", "carl"]).await;
    set_approvers(cluster, "payments", "n1,n2", "anna,ben").await;
    ben
}

/// A plan that lacks one approval stays pending for a minute and across a leader change, then runs
/// once it is approved.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn plan_waits_for_last_approver() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let processes = || NAMES.map(|name| observer.observations().running(name).unwrap().instance);
    let before = processes();
    let ben = check_invalid_approvals(&cluster).await;

    let started_at = Instant::now();
    assert_missing_approvals(&cluster, &["ben"]).await;
    let upgrade_status = run_cli(&cluster, "n1", &["upgrade", "status"]).await;
    assert!(
        String::from_utf8_lossy(&upgrade_status.stdout).contains("Approvals: 1/2"),
        "{upgrade_status:?}"
    );
    restart_leader(&mut cluster).await;
    while started_at.elapsed() < APPROVAL_DELAY {
        sleep(RETRY_INTERVAL).await;
        assert_missing_approvals(&cluster, &["ben"]).await;
    }
    assert_eq!(processes(), before);
    println!(
        "the plan waited {:?} without restarting a database",
        started_at.elapsed()
    );

    let approved = ben.approve_with_cli(&cluster).await;
    assert!(approved.status.success(), "{approved:?}");
    run_cli_ok(&cluster, "n1", &["plan", "execute", "p-1", "--watch"]).await;
    assert_eq!(
        versions(&summary(&cluster).await),
        ["1.1.0", "1.1.0", "1.0.0"]
    );
    let scope = scope_status(&cluster, "payments").await;
    assert_eq!(
        (scope.residency, scope.transition),
        (Residency::TargetOnly, Transition::Idle)
    );
    // n3 is outside the scope, so its database was not restarted.
    assert_eq!(processes()[2], before[2]);
}

/// A member without a quorum may have stale state, so it cannot know whether a cached value has
/// been invalidated.
#[tokio::test(flavor = "multi_thread")]
async fn isolated_member_serves_no_cached_value() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    run_cli_ok(
        &cluster,
        "n1",
        &["cache", "set", "row", "old", "--epoch", "7"],
    )
    .await;
    run_cli_ok(&cluster, "n1", &["cache", "get", "row"]).await;
    for host in &mut cluster.hosts[1..] {
        host.kill().await.unwrap();
    }
    for query_args in [
        &["cache", "get", "row"][..],
        &["cache", "valid", "row", "--epoch", "7"],
    ] {
        let output = run_cli(&cluster, "n1", query_args).await;
        assert!(
            !output.status.success() && output.stdout.is_empty(),
            "{output:?}"
        );
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            message.contains("error:") && !message.contains("yes"),
            "{message}"
        );
    }
}
