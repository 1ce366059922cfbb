//! An nginx with default settings. Each of its ports has one node as its only upstream, so it
//! repeats no request. If the hosts share loopback, it connects from the peers' address.

use std::fs;
use std::net::SocketAddr;

use super::lab::Lab;
use crate::rounds::harness::hosts::run_tool;

/// The port for the first node. Each further node adds one.
const PORT: u16 = 26_281;

pub fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], PORT + node as u16))
}

/// Returns once nginx listens. It ends with the round's PID namespace.
pub fn start(lab: &Lab, nodes: usize) {
    let base = format!("{}/nginx", lab.hosts.directory.display());
    let mut text =
        format!("master_process off; pid {base}.pid; events {{}} http {{ access_log off;\n");
    for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
        text += &format!("{kind}_temp_path {base};\n");
    }
    for node in 0..nodes {
        let (listen, database) = (address(node), lab.database_address(node));
        text += &format!(
            "server {{ listen {listen}; location / {{ proxy_pass http://{database}; }} }}\n"
        );
    }
    let (config, log) = (format!("{base}.conf"), format!("{base}.log"));
    fs::write(&config, text + "}\n").unwrap();
    run_tool("nginx", &["-e", &log, "-c", &config]);
}
