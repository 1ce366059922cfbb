//! Installs Valkey in a lab, and sends commands to it.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::process::Command;

use super::installed;
use super::lab::{Lab, NODES, ip};

pub const SERVER: &str = "valkey-server";
pub const OLD: &str = "9.0.3";
pub const NEW: &str = "9.1.0";
const PROFILE: &str = include_str!("../../../deploy/valkey/config.toml");

pub fn port(node: usize) -> String {
    (16_379 + node).to_string()
}

pub fn install(lab: &Lab, primary: usize) {
    link_libraries(&lab.hosts.directory);
    for node in NODES {
        let [file, users, data] =
            ["valkey.conf", "users.acl", "data"].map(|file| lab.path(node, file));
        let replica_of = if node == primary {
            String::new()
        } else {
            format!("replicaof {} {}", ip(primary), port(primary))
        };
        let (ip, port) = (ip(node), port(node));
        let config = format!(
            "bind {ip}\nport {port}\nreplica-announce-ip {ip}\ndir {data}\naclfile {users}\n\
             set-proc-title no\nrepl-diskless-sync-delay 0\n{replica_of}\n"
        );
        fs::create_dir(data).unwrap();
        fs::write(users, "").unwrap();
        fs::write(&file, config).unwrap();
        lab.install(
            node,
            SERVER,
            OLD,
            &PROFILE.replace("192.0.2.1:6379", &format!("{ip}:{port}")),
        );
        lab.set(node, "database.arguments", vec![file]);
    }
}

/// Appends lines to the node's `valkey.conf`.
pub fn configure(lab: &Lab, node: usize, lines: &str) {
    let path = lab.path(node, "valkey.conf");
    let config = fs::read_to_string(&path).unwrap();
    fs::write(path, format!("{config}{lines}\n")).unwrap();
}

pub async fn start(lab: &Lab) {
    lab.start().await;
    for node in NODES {
        link_libraries(&lab.hosts.host(node).join("updater"));
    }
}

/// Waits until the response to `command` has the line `expected`.
pub async fn wait_for_line(node: usize, command: &str, expected: &str) {
    let description = format!("{command} on node {node} returns {expected}");
    wait_for(WAIT_TIMEOUT, &description, async || {
        let response = call(node, command).await?;
        response.lines().any(|line| line == expected).then_some(())
    })
    .await;
}

/// Lets a binary in a subdirectory of `directory` find its libraries, which it loads from `../lib`.
/// `LD_LIBRARY_PATH` is not enough, because the test run of a staged binary has no environment.
fn link_libraries(directory: &Path) {
    let libraries = installed::bin(SERVER, NEW).with_file_name("lib");
    symlink(libraries, directory.join("lib")).unwrap();
}

/// Returns the response, or `None` if the command fails.
pub async fn call(node: usize, line: &str) -> Option<String> {
    let mut command = Command::new(installed::bin(SERVER, NEW).join("valkey-cli"));
    command
        .env_clear()
        .args(["-e", "-h", &ip(node), "-p", &port(node)])
        .args(line.split(' '));
    let output = command.output().await.unwrap();
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
