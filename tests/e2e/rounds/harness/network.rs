//! Gives each host a network namespace, an address and a firewall. The round's own namespace holds
//! the bridge between them, the clients and the load balancer.

use std::fs::{self, File};
use std::path::Path;

use super::hosts::run_tool;

const BALANCER: &str = "10.91.0.254";

pub fn ip(node: usize) -> String {
    format!("10.91.0.{}", node + 1)
}

pub fn create_bridge() {
    let script = format!("ip link add lan up type bridge; ip address add {BALANCER}/24 dev lan");
    run_tool("sh", &["-ec", &script]);
}

/// Creates the host's namespace, and binds it to the file `namespace`.
pub fn attach(node: usize, namespace: &Path) {
    fs::create_dir_all(namespace.parent().unwrap()).unwrap();
    File::create(namespace).unwrap();
    let (file, ip) = (namespace.display(), ip(node));
    let script = format!(
        "unshare --net={file} ip link set lo up
         ip link add host{node} type veth peer name eth0 netns {file}
         ip link set host{node} master lan up
         nsenter --net={file} sh -ec 'ip address add {ip}/24 dev eth0; ip link set eth0 up'"
    );
    run_tool("sh", &["-ec", &script]);
}

/// Returns nftables rules that drop every incoming connection except to the documented ports.
pub fn firewall(database_port: usize, member_port: usize, probe_port: usize) -> String {
    format!(
        "add table inet filter
         add chain inet filter input {{ type filter hook input priority 0; policy drop; }}
         add rule inet filter input iif lo accept
         add rule inet filter input ct state established,related accept
         add rule inet filter input ct state invalid drop
         add rule inet filter input tcp dport {{ {database_port}, {member_port} }} accept
         add rule inet filter input ip saddr {BALANCER} tcp dport {probe_port} accept"
    )
}
