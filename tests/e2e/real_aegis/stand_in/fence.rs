//! Hooks, logins and pools that meet the fence (R17, R18). Release 0.3.0 is the real server.

use std::fs;
use std::time::Duration;

use super::fixture::{OPEN, PASSWORD, StandIn};
use crate::data_loss::{ROLLED_BACK, assert_output};
use crate::real_aegis::traffic::Model;

async fn set_hook(aegis: &mut StandIn, name: &str, script: &str) {
    let script = script.replace(
        "URL",
        &format!("--noproxy '*' http://{}", aegis.node.client.address),
    );
    aegis
        .node
        .start_daemon(&format!("[hooks]\n{name} = ['sh', '-c', {script:?}]"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn after_start_hook_waits_as_a_client_and_its_result_counts() {
    let mut aegis = StandIn::start("0.3.0", &[]).await;
    set_hook(
        &mut aegis,
        "after_start",
        "curl -fs URL/health && touch asked",
    )
    .await;
    assert_output(&aegis.node.restart("--skip-rehearsal").await, 0, &[]);
    assert!(aegis.node.path("asked").exists());
    set_hook(&mut aegis, "after_start", "false").await;
    let failed = aegis
        .node
        .restart("--skip-rehearsal --start-timeout 4s")
        .await;
    assert_output(&failed, ROLLED_BACK, &["hook after_start failed"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn verification_waits_for_a_hook_that_unseals() {
    let mut aegis = StandIn::start("0.3.1", &[OPEN, ("AEGIS_VAULT_PASSPHRASE", "sesame")]).await;
    aegis.write(Model::Vault, 0..3).await;
    let unseal = r#"sleep 6; curl -fs --interface 127.174.97.1 --json '{"passphrase": "sesame"}' URL/api/v1/vault/unseal"#;
    set_hook(&mut aegis, "after_start", unseal).await;
    assert_output(
        &aegis.try_roll("0.4.0 ignores-passphrase", "").await,
        0,
        &[],
    );
    aegis.assert_holds(Model::Vault, 0..3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn first_administrator_is_added_in_one_restart() {
    for is_login_configured in [false, true] {
        let mut aegis = StandIn::start("0.3.0", &[]).await;
        aegis.write(Model::Vault, 0..3).await;
        if is_login_configured {
            aegis.configure_daemon_login().await;
        }
        let [config, next] = ["config.toml", "config.next"].map(|it| aegis.node.path(it));
        let added = format!(
            "AEGIS_ADMIN_USERNAME = 'admin', AEGIS_ADMIN_PASSWORD = '{PASSWORD}', LD_PRELOAD"
        );
        fs::write(
            &next,
            fs::read_to_string(&config)
                .unwrap()
                .replace("LD_PRELOAD", &added),
        )
        .unwrap();
        fs::rename(next, config).unwrap();
        for flags in ["--allow-drift", "--skip-rehearsal"] {
            assert_output(&aegis.node.restart(flags).await, 0, &[" 3 secrets kept"]);
        }
        aegis.log_in(PASSWORD).await;
        aegis.assert_holds(Model::Vault, 0..3).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn pool_prolongs_only_a_drain_whose_timeout_is_set() {
    let mut aegis = StandIn::start("0.3.0", &[]).await;
    set_hook(&mut aegis, "after_undrain", "true").await;
    let trust = aegis_updates_http_client::TlsTrust::NoCertificates;
    let pool = aegis_updates_http_client::builder(trust).build().unwrap();
    let url = format!("http://{}/health", aegis.node.client.address);
    let _traffic = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            let _ = async { pool.get(&url).send().await?.bytes().await }.await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }));
    for (flags, has_timed_out) in [("", false), ("--drain-timeout 2s", true)] {
        assert_output(&aegis.node.restart(flags).await, 0, &[]);
        let log = fs::read_to_string(aegis.node.path("daemon.log")).unwrap();
        assert_eq!(log.contains("connections to close"), has_timed_out, "{log}");
    }
}
