//! The stand-in's access rules from 0.3.1: the required admin, failed logins and the sealed vault.

use std::fs;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{ADMIN, OPEN, PASSWORD, StandIn};
use crate::data_loss::{FAILED, ROLLED_BACK, assert_output};
use crate::real_aegis::traffic::Model;
use crate::rounds::data::processes;

const PASSPHRASE: &str = "open sesame";

async fn rehearse(aegis: &StandIn, release: &str) {
    let output = aegis.run_with_release("plan preview", release, "--rehearse --allow-downtime");
    assert_output(&output.await, 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn refusal_without_an_admin_names_both_remedies() {
    let aegis = StandIn::start("0.3.0", &[]).await;
    let pid = aegis.pid();
    let phrases = ["AEGIS_ADMIN_USERNAME", OPEN.0, "replicat"];
    assert_output(&aegis.try_roll("0.3.1", "").await, FAILED, &phrases);
    assert_eq!(aegis.pid(), pid);
}

/// After the deletion, a user that a trial adds would get the ID of the remaining viewer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn rehearsal_passes_after_a_user_was_deleted() {
    let mut aegis = StandIn::start("0.3.0", &ADMIN).await;
    aegis.configure_daemon_login().await;
    aegis.log_in(PASSWORD).await;
    for name in ["ann", "bob"] {
        let email = format!("{name}@example.com");
        let user =
            json!({ "username": name, "password": PASSWORD, "email": email, "role": "viewer" });
        aegis.post("admin/users", user).await;
    }
    let deletion = aegis
        .node
        .client
        .send(Method::DELETE, "admin/users/ann", None);
    deletion.await.unwrap();
    rehearse(&aegis, "0.6.1").await;
}

/// Aegis bans an address at its tenth failed login.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn refused_password_is_retried_only_on_request() {
    const CHANGED: &str = "Another-horse-43";
    let mut aegis = StandIn::start("0.6.1", &ADMIN).await;
    aegis.log_in(PASSWORD).await;
    let change = Some(json!({ "password": CHANGED }));
    aegis
        .node
        .client
        .send(Method::PUT, "admin/users/admin", change)
        .await
        .unwrap();
    aegis.configure_daemon_login().await;
    for _ in 0..2 {
        rehearse(&aegis, "0.6.2").await;
    }
    let log = fs::read_to_string(aegis.node.path("database.log")).unwrap();
    // Each rehearsal is an operator's request for one more attempt.
    let failures = log.matches("failed login").count();
    assert!((1..=3).contains(&failures), "{failures} logins failed");

    // Only a daemon that logs in again can carry the secrets.
    aegis.write_credentials(CHANGED);
    aegis.log_in(CHANGED).await;
    aegis.write(Model::Vault, 0..3).await;
    aegis.roll("0.6.2").await;
    aegis.log_in(CHANGED).await;
    aegis.assert_holds(Model::Vault, 0..3).await;
}

/// The daemon must let clients in, although it cannot yet count or import the secrets.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn vault_that_starts_sealed_can_be_unsealed_after_a_plan() {
    let aegis = start_with_stored_key().await;
    assert_output(&aegis.node.restart("").await, 0, &["sealed"]);
    unseal(&aegis).await;
    aegis.roll("0.4.0").await;
    unseal(&aegis).await;
    wait_until(WAIT_TIMEOUT, "status reports no problem", async || {
        aegis.node.run("status --check").await.status.success()
    })
    .await;
    aegis.assert_holds(Model::Vault, 0..3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn sealed_vault_needs_consent_only_if_the_target_ignores_its_key() {
    let aegis = start_with_stored_key().await;
    // A second unplanned restart would also seal it, but would count as a crash loop.
    aegis.post("vault/seal", json!({})).await;
    let downgrade = aegis.try_roll("0.3.0", "--allow-downgrade").await;
    assert_output(&downgrade, FAILED, &["--accept-loss vault"]);
    aegis.roll("0.4.0").await;
    unseal(&aegis).await;
    aegis.assert_holds(Model::Vault, 0..3).await;
}

/// Starts a server whose vault has three secrets, and is sealed after each start.
async fn start_with_stored_key() -> StandIn {
    let aegis = StandIn::start("0.3.1", &[OPEN]).await;
    fs::create_dir(aegis.node.path("data/vault")).unwrap();
    fs::write(aegis.node.path("data/vault/vault.key"), PASSPHRASE).unwrap();
    assert!(processes::signal(aegis.pid(), Signal::TERM));
    unseal(&aegis).await;
    aegis.write(Model::Vault, 0..3).await;
    aegis.assert_serves("0.3.1").await;
    aegis
}

async fn unseal(aegis: &StandIn) {
    wait_until(WAIT_TIMEOUT, "the vault is unsealed", async || {
        let body = json!({ "passphrase": PASSPHRASE });
        aegis.node.client.post("vault/unseal", body).await.is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn release_that_no_longer_unseals_is_rolled_back() {
    let aegis = StandIn::start("0.3.1", &[OPEN, ("AEGIS_VAULT_PASSPHRASE", PASSPHRASE)]).await;
    aegis.write(Model::Vault, 0..3).await;
    let rolled = aegis.try_roll("0.4.0 ignores-passphrase", "").await;
    assert_output(&rolled, ROLLED_BACK, &["vault"]);
    aegis.assert_serves("0.3.1").await;
    aegis.assert_holds(Model::Vault, 0..3).await;
}
