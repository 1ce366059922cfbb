//! Helpers that the end-to-end tests share. They form and reconfigure a cluster, run the CLI on a
//! host, signal processes, remove members, and wait for facts. Some read the status of a scope,
//! which is a named group of nodes.

use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use aegis_updates_api::scopes::{Scope, Scopes};
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::scope_status::{Residency, Transition};
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::PlanId;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::cluster::host::Host;
use crate::cluster::{Cluster, Installed, Options, Tools};
use crate::journal::{Journal, Record};
use crate::observer::Observer;
use crate::releases::{Recipe, Release};
use crate::scenario_run;
use crate::support::release::reference_node;
use crate::support::wait::wait_for;
use crate::timings::Timings;

/// The default timeout for waits. Daemons and databases start within seconds, but the machine may
/// be loaded.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Flags that shorten the waits of `roll`, whose defaults are meant for production. `--soak` is how
/// long an updated node is monitored. The other two give a load balancer time to notice that a node
/// has left or returned to rotation.
pub const FAST_ROLL_FLAGS: [&str; 6] = [
    "--soak",
    "1s",
    "--drain-grace",
    "1500ms",
    "--ready-settle",
    "300ms",
];
/// The journal polling interval, which stays below the API's limit of 50 requests per second per
/// caller.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How many journal records to show after a timeout.
const RECORDS_SHOWN: usize = 40;

/// Starts three daemons, and three databases on 1.0.0.
pub async fn cluster() -> Cluster {
    cluster_with(Timings::DEMO, &Recipe::healthy("1.0.0")).await
}

/// Returns the binary under test: this build, unless `UPDATER` names another.
pub fn updater() -> PathBuf {
    let override_path = std::env::var_os("UPDATER").map(PathBuf::from);
    override_path.unwrap_or_else(|| crate::support::profile_directory().join("aegis-updates"))
}

pub fn tools(timings: Timings) -> Tools {
    Tools {
        updater: updater(),
        reference_node: reference_node(),
        timings,
        clock: Clock::start(),
        environment: Vec::new(),
    }
}

/// Starts three daemons with these timings, and three databases on `installed`.
pub async fn cluster_with(timings: Timings, installed: &Recipe) -> Cluster {
    let tools = tools(timings);
    println!("{}", tools.timings);
    let installed = Installed::Built(installed.clone());
    form(tools, Options::installing(installed)).await
}

/// Starts three daemons, and three databases that run an existing binary.
pub async fn cluster_of(tools: Tools, installed: &Release) -> Cluster {
    let installed = Installed::Existing(installed.clone());
    form(tools, Options::installing(installed)).await
}

/// Like [`Cluster::form`], but panics on failure.
pub async fn form(tools: Tools, options: Options<'_>) -> Cluster {
    let formed = Cluster::form(tools, options).await;
    formed.unwrap_or_else(|error| panic!("the cluster was not formed: {error}"))
}

/// Starts an observer, which records the databases' processes and health. Returns once it has seen
/// every database healthy.
pub async fn observe(cluster: &Cluster) -> Observer {
    let observer = cluster.start_observer().unwrap();
    wait_all_healthy(cluster, &observer).await;
    observer
}

pub async fn wait_all_healthy(cluster: &Cluster, observer: &Observer) {
    let healthy = scenario_run::wait_all_healthy(cluster, observer).await;
    healthy.unwrap_or_else(|error| panic!("{error}"));
}

/// Waits for the first record from index `begin` on whose fact satisfies `predicate`. On a timeout,
/// the error lists the last records.
pub async fn wait_for_fact(
    journal: &mut Journal,
    begin: usize,
    timeout: Duration,
    predicate: impl Fn(&Fact) -> bool,
) -> Result<Record, String> {
    let deadline = Instant::now() + timeout;
    loop {
        // A failed read is retried, because some member will respond again soon.
        let _ = journal.fetch_new().await;
        let mut records = journal.records.iter().skip(begin);
        if let Some(matching_record) = records.find(|record| predicate(&record.fact)) {
            return Ok(matching_record.clone());
        }
        if Instant::now() >= deadline {
            let last = journal.records.iter().rev().take(RECORDS_SHOWN).rev();
            let lines = last.map(|record| format!("\n  {} {:?}", record.at_ms, record.fact));
            return Err(lines.collect());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the plan ends or pauses, and returns that status with its detail.
pub async fn wait_for_plan_end(
    journal: &mut Journal,
    begin: usize,
    timeout: Duration,
    id: PlanId,
) -> Result<(String, String), String> {
    let record = wait_for_fact(journal, begin, timeout, |fact| plan_end(fact, id).is_some());
    let late = |last| format!("I11: the plan did not end within {timeout:?}; last records: {last}");
    Ok(plan_end(&record.await.map_err(late)?.fact, id).unwrap())
}

/// Returns the status and its detail, if the fact ends or pauses this plan.
pub fn plan_end(fact: &Fact, id: PlanId) -> Option<(String, String)> {
    let Fact::PlanStatus {
        plan, to, detail, ..
    } = fact
    else {
        return None;
    };
    let is_end = ["Completed", "Failed", "RolledBack", "Cancelled", "Paused"].contains(&&**to);
    (*plan == id && is_end).then(|| (to.clone(), detail.clone().unwrap_or_default()))
}

/// Replaces `lines` in each host's configuration file with the result of `replacement`, and
/// restarts its daemon.
pub async fn configure(cluster: &mut Cluster, lines: &str, replacement: impl Fn(&Host) -> String) {
    for name in cluster.names() {
        let host = cluster.host_mut(&name).unwrap();
        let text = std::fs::read_to_string(host.config_path()).unwrap();
        let (lines, replacement) = (format!("{lines}\n"), format!("{}\n", replacement(host)));
        assert!(text.contains(&lines), "{text}");
        // The supervisor rereads the file, and must not find it half written.
        let temp_path = host.config_path().with_extension("next");
        std::fs::write(&temp_path, text.replace(&lines, &replacement)).unwrap();
        std::fs::rename(temp_path, host.config_path()).unwrap();
        host.stop().await.unwrap();
        cluster.start_and_wait(&name).await;
    }
    // A rolling update cannot start while a member is still being promoted to voter.
    wait_for(WAIT_TIMEOUT, "all members are voters", async || {
        let membership = cluster.api.get("/cluster", WAIT_TIMEOUT).await.ok()?;
        let all_are_voters = membership["voters"].as_array()?.len() == cluster.hosts.len();
        (all_are_voters && membership["changing"] == false).then_some(())
    })
    .await;
}

/// Sends SIGKILL. Does nothing if the process has already exited.
pub fn kill(pid: u32) {
    signal(pid, Signal::KILL);
}

pub fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    let _ = kill_process(pid, signal);
}

/// Returns a CLI command, without arguments, that uses this host's control socket.
pub fn command(cluster: &Cluster, host_name: &str) -> tokio::process::Command {
    let mut command = cluster.tools.command();
    let socket = cluster.path(host_name, "control.sock");
    command.env("AEGIS_UPDATES_CONTROL_SOCKET", socket);
    command
}

/// Runs the CLI on a host and returns its output.
pub async fn run_cli(cluster: &Cluster, host_name: &str, arguments: &[&str]) -> Output {
    let host = cluster.host(host_name).unwrap();
    host.run(command(cluster, host_name), arguments)
        .await
        .unwrap()
}

/// Runs the CLI on a host and asserts that it succeeds.
pub async fn run_cli_ok(cluster: &Cluster, host_name: &str, arguments: &[&str]) {
    let output = run_cli(cluster, host_name, arguments).await;
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

/// Runs a command that creates a plan, with [`FAST_ROLL_FLAGS`].
pub async fn run_plan(cluster: &Cluster, host_name: &str, arguments: &[&str]) -> Output {
    run_cli(cluster, host_name, &[arguments, &FAST_ROLL_FLAGS].concat()).await
}

/// Like [`run_plan`], and asserts that the command succeeds.
pub async fn run_plan_ok(cluster: &Cluster, host_name: &str, arguments: &[&str]) {
    run_cli_ok(cluster, host_name, &[arguments, &FAST_ROLL_FLAGS].concat()).await;
}

/// Publishes a release, and rolls it out with [`run_plan`].
pub async fn roll(cluster: &Cluster, host_name: &str, recipe: &Recipe, flags: &[&str]) -> Output {
    let (release, url) = cluster.publish(recipe, &recipe.version).await.unwrap();
    run_plan(cluster, host_name, &release.roll_arguments(&url, flags)).await
}

/// Creates the scope `all` with all three nodes, for use with `scope_status`.
pub async fn create_scope_all(cluster: &Cluster) {
    run_cli_ok(
        cluster,
        "n1",
        &["scope", "set", "all", "--nodes", "n1,n2,n3"],
    )
    .await;
}

/// Returns the status of the named scope.
pub async fn scope_status(cluster: &Cluster, name: &str) -> Scope {
    let response = cluster.get("/scopes").await;
    let Scopes { scopes, .. } = serde_json::from_value(response).unwrap();
    let mut scopes = scopes.into_iter();
    scopes.find(|scope| scope.name.as_str() == name).unwrap()
}

/// Waits until the scope `all` is idle, then asserts that it runs only the old release
/// (`Residency::LegacyOnly`) and reports this failure class. The runbook for a failed rollout ends
/// with the same check.
pub async fn assert_rolled_back(cluster: &Cluster, class: Class) {
    let scope = wait_for(WAIT_TIMEOUT, "the scope is idle", async || {
        Some(scope_status(cluster, "all").await)
            .filter(|scope| scope.transition == Transition::Idle)
    })
    .await;
    assert_eq!(
        (scope.residency, scope.failure),
        (Residency::LegacyOnly, Some(class)),
        "{scope:?}"
    );
}

/// Removes a member through another member's API, as an operator would.
pub async fn remove_member(cluster: &Cluster, name: &str) {
    let other_host = cluster.hosts.iter().find(|host| host.name != name);
    let api_address = other_host.unwrap().ports.api.address();
    let path = format!("/cluster/members/{name}");
    wait_for(WAIT_TIMEOUT, "the member is removed", async || {
        let response = cluster
            .api
            // "remove" is the idempotency key.
            .request(&api_address, "DELETE", &path, None, Some("remove"));
        response.await.ok()?.status.is_success().then_some(())
    })
    .await;
}
