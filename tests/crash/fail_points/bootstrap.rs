//! Crashes a host at each fail point of `cluster init`, `cluster join` and the first `serve`.
//! Repeating the command must either succeed or report that it has already succeeded.

use std::os::unix::process::ExitStatusExt;
use std::process::Output;

use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Tools;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::control;
use super::labels::{Scenario, selected_labels};
use crate::tally::Tally;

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
    let mut single_host = SingleHost::new().await;
    let directory = single_host.host.directory.clone();
    control::arm(&directory, label, hit_count);
    let output = single_host.init().await;
    if output.status.signal() != Some(9) || !control::was_reached(&directory, label) {
        return Err(format!(
            "`cluster init` did not crash at the fail point: {output:?}"
        ));
    }
    let token = token(&single_host.init().await)?;
    single_host.serve();
    single_host.wait_until_formed(token).await;
    Ok("formed".to_owned())
}

/// Crashes the first `serve` after `cluster init`, and then repeats it.
async fn first_serve(label: &str) -> Result<String, String> {
    let mut single_host = SingleHost::new().await;
    let directory = single_host.host.directory.clone();
    let token = token(&single_host.init().await)?;
    control::arm(&directory, label, 1);
    single_host.serve();
    control::wait_for_crash(&mut single_host.host, label, WAIT_TIMEOUT).await?;
    single_host.serve();
    single_host.wait_until_formed(token).await;
    Ok("served".to_owned())
}

/// Crashes `cluster join` on a second host, and then repeats it.
async fn join(label: &str) -> Result<String, String> {
    let mut founder = SingleHost::new().await;
    let token = token(&founder.init().await)?;
    founder.serve();
    let api = founder.wait_until_formed(token).await;
    let join_token = api
        .post("/cluster/join-tokens", &json!({}), "ticket", WAIT_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    let mut joiner = SingleHost::named("n2").await;
    let directory = joiner.host.directory.clone();
    let file = directory.join("join-token");
    std::fs::write(&file, join_token["secret"].as_str().unwrap()).unwrap();
    control::arm(&directory, label, 1);
    let token_args = ["--join-token-file", &file.to_string_lossy()].map(str::to_owned);
    let output = joiner.run_cluster_command("join", &token_args).await;
    if output.status.signal() != Some(9) || !control::was_reached(&directory, label) {
        return Err(format!(
            "`cluster join` did not crash at the fail point: {output:?}"
        ));
    }
    let retry = joiner.run_cluster_command("join", &token_args).await;
    let stderr = String::from_utf8_lossy(&retry.stderr).into_owned();
    if !retry.status.success() && !stderr.contains("is already a member of cluster") {
        return Err(format!("the repeated join failed: {stderr}"));
    }
    joiner.serve();
    let member = joiner.host.ports.api.address();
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
    let nodes = api.get("/nodes", WAIT_TIMEOUT).await;
    let nodes = nodes.map_err(|error| error.to_string())?;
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

/// A single host. All of its processes are killed on drop.
struct SingleHost {
    tools: Tools,
    host: Host,
    root: TempDir,
}

impl SingleHost {
    async fn new() -> Self {
        Self::named("n1").await
    }

    async fn named(name: &str) -> Self {
        let tools = control::tools();
        let root = tempfile::tempdir().unwrap();
        let host = Host::new(root.path(), name).unwrap();
        host.configure(&tools.timings, &[], "http://127.0.0.1:1/")
            .unwrap();
        let recipe = Recipe::healthy("1.0.0");
        recipe
            .build(&tools.reference_node, &host.install_path())
            .await
            .unwrap();
        Self { tools, host, root }
    }

    async fn init(&self) -> Output {
        self.run_cluster_command("init", &[]).await
    }

    async fn run_cluster_command(&self, subcommand: &str, extra_args: &[String]) -> Output {
        let config = self.host.config_path();
        let config = config.to_string_lossy();
        let mut arguments = vec!["cluster", subcommand, "--config", &config, "-o", "json"];
        arguments.extend(extra_args.iter().map(String::as_str));
        let command = self.tools.command();
        self.host.run(command, &arguments).await.unwrap()
    }

    fn serve(&mut self) {
        self.host.start(self.tools.command()).unwrap();
    }

    /// Waits until the host leads a formed cluster, and returns an API client for it.
    async fn wait_until_formed(&self, token: String) -> Api {
        let members = vec![self.host.ports.api.address()];
        let api = Api { members, token };
        wait_for(WAIT_TIMEOUT, "the cluster is formed", async || {
            let cluster = api.get("/cluster", WAIT_TIMEOUT).await.ok()?;
            cluster["leader"].as_str().map(drop)
        })
        .await;
        api
    }
}

impl Drop for SingleHost {
    fn drop(&mut self) {
        kill_processes_under(self.root.path());
    }
}
