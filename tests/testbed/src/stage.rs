//! A cluster for a test, and the small acts that tests share.

use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use aegis_updates_api::scopes::{Scope, Scopes};
use aegis_updates_core::base::failure::Class;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::state_machine::standing::{Residency, Transition};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

use crate::clock::Clock;
use crate::cluster::host::Host;
use crate::cluster::{Cluster, Tools};
use crate::journal::{Journal, Record};
use crate::observer::Observer;
use crate::releases::Recipe;
use crate::scene;
use crate::support::release::reference_node;
use crate::support::wait::wait_for;
use crate::timings::Timings;

/// Daemons and databases start within seconds; a loaded machine gets its time.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// A roll's own defaults are for balancers of the world outside.
pub const HASTE: [&str; 6] = [
    "--soak",
    "1s",
    "--drain-grace",
    "1500ms",
    "--ready-settle",
    "300ms",
];
/// Between two readings of the journal; a principal may ask 50 times a second.
const LAP: Duration = Duration::from_millis(40);
/// Of the journal, when something did not come.
const LAST: usize = 40;

/// Three daemons and three databases on 1.0.0.
pub async fn cluster() -> Cluster {
    cluster_on(Timings::DEMO, &Recipe::sound("1.0.0")).await
}

/// The program of this build, or the one that a measurement names.
fn updater() -> PathBuf {
    let measured = std::env::var_os("UPDATER").map(PathBuf::from);
    measured.unwrap_or_else(|| crate::support::profile_directory().join("aegis-updates"))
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

/// Three daemons with these timings, and three databases on `installed`.
pub async fn cluster_on(timings: Timings, installed: &Recipe) -> Cluster {
    let tools = tools(timings);
    println!("{}", tools.timings);
    let formed = Cluster::form(tools, installed).await;
    formed.unwrap_or_else(|error| panic!("the cluster was not formed: {error}"))
}

/// Starts looking, and returns when every database was seen healthy.
pub async fn observe(cluster: &Cluster) -> Observer {
    let observed = cluster.hosts.iter().map(|host| host.observed()).collect();
    let observer = Observer::start(observed, cluster.tools.clock).unwrap();
    all_healthy(cluster, &observer).await;
    observer
}

pub async fn all_healthy(cluster: &Cluster, observer: &Observer) {
    let healthy = scene::all_healthy(cluster, observer).await;
    healthy.unwrap_or_else(|why| panic!("{why}"));
}

/// The first record from `begin` on with such a fact; after `patience` the last ones of the journal.
pub async fn until(
    journal: &mut Journal,
    begin: usize,
    patience: Duration,
    is: impl Fn(&Fact) -> bool,
) -> Result<Record, String> {
    let end = Instant::now() + patience;
    loop {
        // Some member answers again soon; until then there is nothing to read.
        let _ = journal.read_on().await;
        let mut records = journal.records.iter().skip(begin);
        if let Some(found) = records.find(|record| is(&record.fact)) {
            return Ok(found.clone());
        }
        if Instant::now() >= end {
            let last = journal.records.iter().rev().take(LAST).rev();
            let lines = last.map(|record| format!("\n  {} {:?}", record.at_ms, record.fact));
            return Err(lines.collect());
        }
        sleep(LAP).await;
    }
}

/// Each host's own file has `instead` in place of some lines, and its daemon starts anew.
pub async fn configure(cluster: &mut Cluster, lines: &str, instead: impl Fn(&Host) -> String) {
    for name in cluster.names() {
        let host = cluster.host_mut(&name).unwrap();
        let text = std::fs::read_to_string(host.config_path()).unwrap();
        let (lines, instead) = (format!("{lines}\n"), format!("{}\n", instead(host)));
        assert!(text.contains(&lines), "{text}");
        // The supervisor rereads the file, and must not find it half written.
        let next = host.config_path().with_extension("next");
        std::fs::write(&next, text.replace(&lines, &instead)).unwrap();
        std::fs::rename(next, host.config_path()).unwrap();
        host.stop().await.unwrap();
        cluster.start_daemon(&name).unwrap();
        cluster.answers(&name).await.unwrap();
    }
    // Nothing is rolled while a host is only about to vote.
    wait_for(PATIENCE, "all vote", async || {
        let seen = cluster.api.get("/cluster", PATIENCE).await.ok()?;
        let all = seen["voters"].as_array()?.len() == cluster.hosts.len();
        (all && seen["changing"] == false).then_some(())
    })
    .await;
}

/// SIGKILL; gone already is as good.
pub fn kill(pid: u32) {
    signal(pid, Signal::KILL);
}

pub fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(pid).unwrap()).unwrap();
    let _ = kill_process(pid, signal);
}

/// The program as somebody on a host starts it, without arguments yet.
pub fn command(cluster: &Cluster, on: &str) -> tokio::process::Command {
    let mut command = cluster.tools.command();
    let socket = cluster.host(on).unwrap().directory.join("control.sock");
    command.env("AEGIS_UPDATES_CONTROL_SOCKET", socket);
    command
}

/// What somebody types on a host.
pub async fn typed(cluster: &Cluster, on: &str, arguments: &[&str]) -> Output {
    let host = cluster.host(on).unwrap();
    host.run(command(cluster, on), arguments).await.unwrap()
}

pub async fn told(cluster: &Cluster, on: &str, arguments: &[&str]) {
    let done = typed(cluster, on, arguments).await;
    assert!(done.status.success(), "{arguments:?}: {done:?}");
}

/// A scope of all three nodes, for [`standing`].
pub async fn name_all(cluster: &Cluster) {
    told(
        cluster,
        "n1",
        &["scope", "set", "all", "--nodes", "n1,n2,n3"],
    )
    .await;
}

/// How the scope of this name stands.
pub async fn standing(cluster: &Cluster, name: &str) -> Scope {
    let listed = cluster.api.get("/scopes", PATIENCE).await.unwrap();
    let Scopes { scopes, .. } = serde_json::from_value(listed).unwrap();
    let mut scopes = scopes.into_iter();
    scopes.find(|scope| scope.name.as_str() == name).unwrap()
}

/// What the runbook for a failed rollout confirms: nothing is under way in the scope `all`, the old release runs there, and
/// it says why.
pub async fn is_back_after(cluster: &Cluster, class: Class) {
    let scope = wait_for(PATIENCE, "nothing is under way", async || {
        Some(standing(cluster, "all").await).filter(|scope| scope.transition == Transition::Idle)
    })
    .await;
    assert_eq!(
        (scope.residency, scope.failure),
        (Residency::LegacyOnly, Some(class)),
        "{scope:?}"
    );
}

/// As an operator does it, at another member.
pub async fn remove(cluster: &Cluster, name: &str) {
    let others = cluster.hosts.iter().find(|host| host.name != name);
    let member = others.unwrap().ports.api.address();
    let path = format!("/cluster/members/{name}");
    wait_for(PATIENCE, "it is removed", async || {
        let removed = cluster
            .api
            .at(&member, "DELETE", &path, None, Some("remove"));
        removed.await.ok()?.status.is_success().then_some(())
    })
    .await;
}
