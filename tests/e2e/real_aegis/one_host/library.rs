//! Runs the orchestrator API's published example on the deployment that it was written for.

use aegis_updates::orchestrator::Error;

use super::layout::{Layout, Manager, clients};
use crate::real_aegis::{NEW, OLD, SEEDED_MODELS, assert_nothing_missing, prebuilt_server, seed};

/// The release's digest. It is set only in the copy of this test that runs on the test host.
const DIGEST_VARIABLE: &str = "LIBRARY_EXAMPLE_SHA256";
const TEST: &str = "real_aegis::one_host::library::host_setups_orchestrator_example_under_pm2";

struct Literals<'a> {
    binary: &'a str,
    data_dir: &'a str,
    version: &'a str,
    url: &'a str,
    sha256: &'a str,
    first: NodeLiterals,
    second: NodeLiterals,
}

struct NodeLiterals {
    node_id: &'static str,
    name: &'static str,
    address: &'static str,
}

/// Only the paths and the release differ from the published example.
#[allow(unused_variables)] // The example does not use the status that it reads.
async fn example(sha256: &str) -> Result<(), Error> {
    let node = |node_id, name, address| NodeLiterals {
        node_id,
        name,
        address,
    };
    let literal = Literals {
        binary: "/opt/Aegis-DB/target/release/aegis-server",
        data_dir: "/opt/Dashboard/data",
        version: NEW,
        url: &format!("http://127.0.0.1:8000/{NEW}"),
        sha256,
        first: node("node-1", "Dashboard", "http://127.0.0.1:9090"),
        second: node("node-2", "NexusScribe", "http://127.0.0.1:9091"),
    };
    include!("../../../library/with_other_literals.txt");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask lab setups"]
async fn host_setups_orchestrator_example_under_pm2() -> Result<(), Error> {
    if let Ok(sha256) = std::env::var(DIGEST_VARIABLE) {
        return example(&sha256).await;
    }
    let layout = Layout::boot(Manager::Pm2, None);
    let nodes = clients();
    let written = seed(&nodes, &SEEDED_MODELS).await;
    layout
        .host
        .copy(&std::env::current_exe().unwrap(), "/opt/example");
    let sha256 = prebuilt_server(NEW).sha256;
    layout.run(&format!(
        r#"trap 'echo "failed: $BASH_COMMAND"; cat refusal; aegis-updates status' ERR
        example='timeout 400 env {DIGEST_VARIABLE}={sha256} /opt/example {TEST} --exact --ignored --nocapture'
        systemd-run --quiet /usr/bin/python3 -m http.server --bind 127.0.0.1 --directory /releases 8000
        within 30 curl -fsI 127.0.0.1:8000/{NEW}
        aegis-updates adopt --set-up --yes; within 60 status_has '^OK 3 nodes'
        [ ! -e /run/aegis-updates/control.sock ]; untouched=$(pid_of 7001)

        exits_with 101 as_aegis "$example" > refusal 2>&1; grep no_daemon refusal
        exits_with 101 $example > refusal 2>&1; grep url_not_allowed refusal
        eval "$(grep -om 1 'aegis-updates cluster set [^`]*' refusal)"
        $example
        serves {NEW} 9090; serves {NEW} 9091; serves {OLD} 7001; [ $(pid_of 7001) = $untouched ]"#
    ));
    assert_nothing_missing(&nodes, &written, "after the example").await;
    Ok(())
}
