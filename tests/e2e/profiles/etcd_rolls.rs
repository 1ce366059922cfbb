//! Rolls and restarts etcd with authentication, TLS and an alarm.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::etcd::{
    self, ETCDCTL_PROFILE, NEW, OLD, SMALL_QUOTA, ctl, enable_authentication, root_login, url,
};
use super::isolate;
use super::lab::{Lab, NODES, ip};
use crate::etcd::{PROFILE, tls};

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn roll_with_authentication() {
    let Some(lab) = isolate("etcd_rolls::roll_with_authentication").await else {
        return;
    };
    for node in NODES {
        etcd::install(&lab, node, OLD, PROFILE, &url(node), "--pre-vote");
    }
    lab.start().await;
    enable_authentication().await;
    assert_rolls(&lab, NODES.map(url), &format!("--user {}", root_login())).await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn roll_with_authentication_and_config_file() {
    let Some(lab) = isolate("etcd_rolls::roll_with_authentication_and_config_file").await else {
        return;
    };
    for node in NODES {
        etcd::install(&lab, node, OLD, ETCDCTL_PROFILE, &url(node), "");
        let [file, environment] = ["etcd.yml", "probes.env"].map(|file| lab.path(node, file));
        // Every probe logs in, so the password hash must be cheap.
        let arguments = etcd::arguments(&lab, node, &url(node), "--pre-vote true --bcrypt-cost 4");
        let lines = arguments
            .chunks(2)
            .map(|pair| format!("{}: {}", &pair[0][2..], pair[1]));
        fs::write(&file, Vec::from_iter(lines).join("\n")).unwrap();
        fs::write(&environment, format!("ETCDCTL_USER={}\n", root_login())).unwrap();
        fs::set_permissions(&environment, fs::Permissions::from_mode(0o600)).unwrap();
        lab.set(
            node,
            "database.arguments",
            vec!["--config-file", file.as_str()],
        );
        lab.set(node, "database.http.environment_file", environment);
    }
    lab.start().await;
    enable_authentication().await;
    assert_rolls(&lab, NODES.map(url), &format!("--user {}", root_login())).await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn roll_with_a_certificate_per_host() {
    let Some(lab) = isolate("etcd_rolls::roll_with_a_certificate_per_host").await else {
        return;
    };
    let (authority, ca) = (tls::authority(), lab.path(0, "ca.pem"));
    fs::write(&ca, authority.pem()).unwrap();
    let urls = NODES.map(|node| format!("https://{}", etcd::address(node)));
    for node in NODES {
        let identity = lab.path(node, "identity.pem");
        fs::write(&identity, tls::issue(&authority, &ip(node))).unwrap();
        let flags = format!(
            "--pre-vote --client-cert-auth --trusted-ca-file {ca} \
             --cert-file {identity} --key-file {identity}"
        );
        etcd::install(&lab, node, OLD, PROFILE, &urls[node], &flags);
        lab.set(node, "database.ca_file", ca.as_str());
        // No peer's certificate has this name.
        lab.set(node, "database.tls_name", ip(node));
        lab.set(node, "database.http.client_certificate", identity);
    }
    lab.start().await;
    let identity = lab.path(0, "identity.pem");
    assert_rolls(
        &lab,
        urls,
        &format!("--cacert {ca} --cert {identity} --key {identity}"),
    )
    .await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn alarm_is_named_and_restart_raises_the_quota() {
    let Some(lab) = isolate("etcd_rolls::alarm_is_named_and_restart_raises_the_quota").await else {
        return;
    };
    for node in NODES {
        etcd::install(&lab, node, NEW, PROFILE, &url(node), SMALL_QUOTA);
    }
    lab.start().await;
    etcd::put_large_value(&lab, 0).await.unwrap_err();
    lab.wait_for_status(|status| status.verdict() != "ok" && status.describe().contains("NOSPACE"))
        .await;
    assert!(lab.run("status", "").await.output.contains("NOSPACE"));
    for node in NODES {
        let arguments = etcd::arguments(&lab, node, &url(node), "--quota-backend-bytes 64000000");
        lab.set(node, "database.arguments", arguments);
    }
    lab.assert_succeeds("restart").await;
    ctl(&url(0), "alarm disarm").await.unwrap();
    for node in NODES {
        etcd::put_large_value(&lab, node).await.unwrap();
    }
    lab.wait_until_ok().await;
}

/// `access` has the flags that `etcdctl` needs to connect.
async fn assert_rolls(lab: &Lab, urls: [String; 3], access: &str) {
    ctl(&urls[0], &format!("{access} put key value"))
        .await
        .unwrap();
    lab.wait_until_ok().await;
    // `doctor` also probes the peers. It requires a private configuration file.
    let config = lab.path(0, "config.toml");
    fs::set_permissions(&config, fs::Permissions::from_mode(0o600)).unwrap();
    lab.assert_succeeds(&format!("doctor --config {config}"))
        .await;
    lab.roll("etcd", NEW).await;
    for url in urls {
        let status = ctl(&url, &format!("{access} endpoint status"))
            .await
            .unwrap();
        assert!(status.contains(NEW), "{status}");
        assert_eq!(
            ctl(&url, &format!("{access} get key")).await.unwrap(),
            "key\nvalue\n"
        );
    }
}
