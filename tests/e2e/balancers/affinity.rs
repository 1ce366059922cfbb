//! Tests that the shipped HAProxy configuration keeps a client on the node that issued its login.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use aegis_updates_testbed::haproxy::process::Process;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::prerequisites::require_program;
use aegis_updates_testbed::support::wait::wait_for;

use super::haproxy::SHIPPED;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs HAProxy: cargo xtask test --real"]
async fn client_changes_node_only_while_its_own_is_drained() {
    require_program("haproxy");
    let (directory, port) = (tempfile::tempdir().unwrap(), Port::lease().unwrap());
    let nodes = ["n1", "n2", "n3"].map(|name| (name, Port::lease().unwrap()));
    let (shipped, _) = SHIPPED.split_once("    server ").unwrap();
    let mut text = shipped.replace(":8080", &port.address());
    for (name, port) in &nodes {
        writeln!(text, "    server {name} {} no-agent-check", port.address()).unwrap();
    }
    // Each node is a frontend that responds with its name.
    for (name, port) in &nodes {
        writeln!(text, "frontend {name}\n    bind {}", port.address()).unwrap();
        writeln!(
            text,
            "    http-request return content-type text/plain string {name}"
        )
        .unwrap();
    }
    let haproxy = Process::start(directory.path(), "balancer", &text).unwrap();
    let get = async || request("GET", &port.address(), "/", None).await.ok();
    let home = wait_for(WAIT_TIMEOUT, "HAProxy starts", async || get().await)
        .await
        .text();

    for (name, _) in &nodes {
        for state in ["drain", "ready"] {
            let command = format!("set server databases/{name} state {state}");
            haproxy.socket.command(&command).await.unwrap();
            let mut reached = BTreeSet::new();
            for _ in 0..6 {
                let response = get().await.unwrap();
                assert_eq!(response.status, 200);
                reached.insert(response.text());
            }
            assert_eq!(reached.len(), 1, "{command}: {reached:?}");
            assert_eq!(
                reached.contains(&home),
                state == "ready" || *name != home,
                "{command}"
            );
        }
    }
}
