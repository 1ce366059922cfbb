//! Sets up and renews the certificate or the password with which the daemons reach etcd.
//!
//! A renewal reaches etcd first, so the daemons' files are outdated until [`distribute`] runs.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;

use super::round::REQUEST_TIMEOUT;
use crate::etcd::{client, tls};
use crate::profiles::etcd;
use crate::profiles::lab::{Lab, NODES, ip};

pub const CA_FILE: &str = "ca.pem";
pub const ENVIRONMENT_FILE: &str = "probes.env";
pub const OLD_PASSWORD: &str = "old-password";
pub const NEW_PASSWORD: &str = "new-password";
const IDENTITY_FILE: &str = "identity.pem";
const USER: &str = "updater";

pub fn tls_url(node: usize) -> String {
    format!("https://{}:{}", ip(node), 23_811 + node)
}

/// Returns the flags that add TLS for the daemons. The round's own client still uses plain HTTP.
pub fn tls_flags(lab: &Lab, node: usize) -> String {
    let identity = lab.path(node, IDENTITY_FILE);
    format!(
        "--listen-client-urls {},{} --cert-file {identity} --key-file {identity}",
        tls_url(node),
        etcd::url(node)
    )
}

/// Gives every member a certificate from a new CA, and returns that CA as PEM.
pub fn issue_certificates(lab: &Lab) -> String {
    let authority = tls::authority();
    for node in NODES {
        // etcd exits if it reads a partial file at its start.
        let staged = lab.path(node, "identity.new");
        fs::write(&staged, tls::issue(&authority, &ip(node))).unwrap();
        fs::rename(staged, lab.path(node, IDENTITY_FILE)).unwrap();
    }
    authority.pem()
}

pub async fn require_login() {
    for line in [
        format!("user add {USER}:{OLD_PASSWORD}"),
        format!("user grant-role {USER} root"),
    ] {
        etcd::ctl(&etcd::url(0), &line).await.unwrap();
    }
    etcd::enable_authentication().await;
}

pub async fn change_password(node: usize) -> Option<()> {
    let body = json!({ "name": USER, "password": NEW_PASSWORD });
    client::call(
        &etcd::address(node),
        "auth/user/changepw",
        body,
        REQUEST_TIMEOUT,
    )
    .await
    .map(drop)
}

pub fn environment(password: &str) -> String {
    format!("ETCDCTL_USER={USER}:{password}\n")
}

/// Overwrites a file in place on every host.
pub fn distribute(lab: &Lab, file: &str, text: &str) {
    for node in NODES {
        let path = lab.path(node, file);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    }
}
