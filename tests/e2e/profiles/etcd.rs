//! Installs etcd in a lab, and administers it with `etcdctl`.

use std::fs::{self, File};

use tokio::process::Command;

use super::installed;
use super::lab::{Lab, NODES, ip};
use crate::etcd::client::ROOT_PASSWORD;
use crate::rounds::harness::hosts::name;

pub const ETCDCTL_PROFILE: &str = include_str!("../../../deploy/etcd/etcdctl.toml");
pub const OLD_MINOR: &str = "3.3.15";
pub const OLD: &str = "3.4.15";
pub const NEW: &str = "3.4.16";
/// One request can exceed this quota, and thousands of small keys fit in it.
pub const SMALL_QUOTA: &str = "--quota-backend-bytes 1200000";
const LARGE_VALUE_SIZE: usize = 1_300_000;

pub fn address(node: usize) -> String {
    format!("{}:{}", ip(node), 23_791 + node)
}

pub fn url(node: usize) -> String {
    format!("http://{}", address(node))
}

pub fn peer_url(node: usize) -> String {
    format!("http://{}:{}", ip(node), 23_801 + node)
}

/// Returns a member's arguments, as pairs of a flag and its value, followed by `flags`.
pub fn arguments(lab: &Lab, node: usize, url: &str, flags: &str) -> Vec<String> {
    let members = NODES
        .map(|node| format!("{}={}", name(node), peer_url(node)))
        .join(",");
    let (name, data, peer) = (name(node), lab.path(node, "data"), peer_url(node));
    let line = format!(
        "--name {name} --data-dir {data} --initial-cluster {members} \
         --listen-client-urls {url} --advertise-client-urls {url} \
         --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} {flags}"
    );
    line.split_whitespace().map(str::to_owned).collect()
}

pub fn install(lab: &Lab, node: usize, version: &str, profile: &str, url: &str, flags: &str) {
    lab.install(
        node,
        "etcd",
        version,
        &profile.replace("http://192.0.2.1:2379", url),
    );
    lab.set(node, "database.arguments", arguments(lab, node, url, flags));
}

/// Runs `etcdctl`. Returns its output, or its error message.
pub async fn ctl(url: &str, line: &str) -> Result<String, String> {
    output(&mut command(url, line)).await
}

pub fn root_login() -> String {
    format!("root:{ROOT_PASSWORD}")
}

pub async fn enable_authentication() {
    let add_user = format!("user add {}", root_login());
    for line in [
        add_user.as_str(),
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        ctl(&url(0), line).await.unwrap();
    }
    ctl(&url(0), "get key").await.unwrap_err();
}

/// Writes a value that exceeds [`SMALL_QUOTA`]. With that quota, etcd rejects it and raises `NOSPACE`.
pub async fn put_large_value(lab: &Lab, node: usize) -> Result<String, String> {
    let path = lab.path(node, "large-value");
    fs::write(&path, vec![b'x'; LARGE_VALUE_SIZE]).unwrap();
    output(command(&url(node), "put large").stdin(File::open(path).unwrap())).await
}

fn command(url: &str, line: &str) -> Command {
    let mut command = Command::new(installed::bin("etcd", NEW).join("etcdctl"));
    command
        .env_clear()
        .args(["--endpoints", url])
        .args(line.split_whitespace())
        .kill_on_drop(true);
    command
}

async fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().await.unwrap();
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
