//! Crashes a host at each fail point of `cluster init`, `cluster join` and the first `serve`.
//! Repeating the command must either succeed or report that it has already succeeded.

use std::os::unix::process::ExitStatusExt;
use std::process::Output;

use aegis_updates_testbed::cluster::{Cluster, Options};
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::tally::Tally;
use serde_json::Value;

use super::control;
use super::labels::{Scenario, selected_labels};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow sweep: cargo xtask test --real"]
async fn init_and_join_recover_from_each_fail_point() {
    let mut tally = Tally::new("fail-points-form");
    let is_bootstrap = |scenario| {
        matches!(
            scenario,
            Scenario::Init(_) | Scenario::FirstServe | Scenario::Join
        )
    };
    for (label, scenario) in selected_labels(is_bootstrap) {
        let outcome = match scenario {
            Scenario::Init(hit_count) => init(label, hit_count).await,
            Scenario::FirstServe => first_serve(label).await,
            _ => join(label).await,
        };
        println!("{label:<24}{outcome:?}");
        tally.record(label, outcome);
    }
    tally.finish();
}

/// Crashes `cluster init` when it reaches `label` for the given time, and then repeats it.
async fn init(label: &str, hit_count: u32) -> Result<String, String> {
    let mut cluster = single_host("n1").await;
    let directory = cluster.hosts[0].directory.clone();
    control::arm(&directory, label, hit_count);
    let output = run_init(&cluster).await;
    if output.status.signal() != Some(9) || !control::was_reached(&directory, label) {
        return Err(format!(
            "`cluster init` did not crash at the fail point: {output:?}"
        ));
    }
    let token = token(&run_init(&cluster).await)?;
    serve(&mut cluster, token).await;
    Ok("formed".to_owned())
}

/// Crashes the first `serve` after `cluster init`, and then repeats it.
async fn first_serve(label: &str) -> Result<String, String> {
    let mut cluster = single_host("n1").await;
    let directory = cluster.hosts[0].directory.clone();
    let token = token(&run_init(&cluster).await)?;
    control::arm(&directory, label, 1);
    cluster.start_daemon("n1").unwrap();
    control::wait_for_crash(&mut cluster.hosts[0], label, WAIT_TIMEOUT).await?;
    serve(&mut cluster, token).await;
    Ok("served".to_owned())
}

/// Crashes `cluster join` on a second host, and then repeats it.
async fn join(label: &str) -> Result<String, String> {
    let mut founder = single_host("n1").await;
    let token = token(&run_init(&founder).await)?;
    serve(&mut founder, token).await;
    let api = &founder.api;
    let join_token = founder.create_join_token("ticket").await;
    let mut joiner = single_host("n2").await;
    let directory = joiner.hosts[0].directory.clone();
    let secret = join_token["secret"].as_str().unwrap();
    control::arm(&directory, label, 1);
    let output = joiner.hosts[0].join(joiner.tools.command(), secret).await?;
    if output.status.signal() != Some(9) || !control::was_reached(&directory, label) {
        return Err(format!(
            "`cluster join` did not crash at the fail point: {output:?}"
        ));
    }
    let retry = joiner.hosts[0].join(joiner.tools.command(), secret).await?;
    let stderr = String::from_utf8_lossy(&retry.stderr).into_owned();
    if !retry.status.success() && !stderr.contains("is already a member of cluster") {
        return Err(format!("the repeated join failed: {stderr}"));
    }
    joiner.start_daemon("n2").unwrap();
    let member = joiner.hosts[0].ports.api.address();
    wait_for(
        WAIT_TIMEOUT,
        "the new member knows the leader",
        async || {
            let path = "/cluster?consistency=local";
            let response = api.request(&member, "GET", path, None, None).await.ok()?;
            response.body["leader"].as_str().map(drop)
        },
    )
    .await;
    let nodes = api.get("/nodes", WAIT_TIMEOUT).await?;
    let count = nodes["nodes"].as_array().map_or(0, Vec::len);
    match count {
        // A host that sent its join request twice must still be one node.
        2 => Ok("joined".to_owned()),
        _ => Err(format!("{count} nodes: {nodes}")),
    }
}

/// Extracts the administrator token from the output of `cluster init`.
fn token(output: &Output) -> Result<String, String> {
    let body: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let token = body.get("token").and_then(Value::as_str);
    token
        .map(str::to_owned)
        .ok_or_else(|| format!("`cluster init` printed no token: {output:?}"))
}

/// Prepares one host, on which no command has run yet.
async fn single_host(name: &str) -> Cluster {
    let options = Options {
        names: &[name],
        origin: None,
        ..Options::default()
    };
    Cluster::prepare(control::tools(), options).await.unwrap()
}

async fn run_init(cluster: &Cluster) -> Output {
    let output = cluster.hosts[0].init(cluster.tools.command()).await;
    output.unwrap()
}

/// Starts the daemon, and waits until it leads a formed cluster.
async fn serve(cluster: &mut Cluster, token: String) {
    cluster.api.token = token;
    cluster.start_daemon("n1").unwrap();
    cluster.wait_for_leader().await;
}
