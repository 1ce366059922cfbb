//! Tests hard forks and their rollback while clients have work in flight. In a hard fork, all
//! databases stop before any starts the new release. A cutover is one such switch, in either
//! direction.
//!
//! Midway through each cutover, n1 is partitioned from the other members and n2 reboots. The test
//! also follows the runbook for a partition. It checks the status of the scope `all`, which holds
//! every node: `LegacyOnly` means that all run the old release, and `TargetOnly` the new one.

mod checks;
mod clients;

use std::fs;
use std::path::PathBuf;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::scope_status::{Residency, Transition};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{
    FAST_ROLL_FLAGS, WAIT_TIMEOUT, run_cli, run_cli_ok, scope_status,
};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::timings::Timings;
use clients::{CLIENTS, Clients};
use serde_json::json;

use self::checks::SessionOutcomes;
use crate::hard_fork::reboot;
use crate::roll_tracker::NAMES;
use crate::rounds::fault_cluster::{FaultCluster, TIMINGS};
use crate::rounds::faults::both_ways;

/// How long a loss of quorum may last before the plan rolls back. Long enough for n1's partition
/// and n2's reboot to overlap.
const QUORUM_LOSS_GRACE: Millis = Millis(60_000);

/// Returns the path of a file that holds the host in its drain step for as long as it exists. The
/// host's hook appends a line when it starts waiting.
fn hold_file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.path(name, "hold")
}

/// Starts a cluster with a drain hook that waits on `hold_file`, and with an adapter that can
/// delegate sessions.
async fn setup() -> FaultCluster {
    let timings = Timings {
        quorum_loss_grace: QUORUM_LOSS_GRACE,
        // Long enough that one late response between the two remaining members does not end the
        // plan either.
        heartbeat: Millis(400),
        election_min: Millis(1_000),
        election_max: Millis(2_000),
        ..TIMINGS
    };
    let mut test_cluster = FaultCluster::new(timings).await;
    for host in &test_cluster.cluster.hosts {
        let hold_script =
            "test -e $0 || exit 0; echo held >> $0; while test -e $0; do sleep 0.05; done";
        let hook = json!([
            "sh",
            "-c",
            hold_script,
            hold_file(&test_cluster.cluster, &host.name)
        ]);
        host.edit_config("after_drain = []", &format!("after_drain = {hook}"));
    }
    stage::configure(&mut test_cluster.cluster, "adapter = \"aegis\"", |host| {
        let base_url = format!("http://{}", host.ports.database.address());
        format!(
            "adapter = \"http\"\nhttp = {{ health = {{ url = \"{base_url}/health\" }}, \
             delegate = {{ url = \"{base_url}/sessions\", method = \"POST\" }} }}"
        )
    })
    .await;
    test_cluster.refresh_pids();
    stage::create_scope_all(&test_cluster.cluster).await;
    test_cluster
}

/// Publishes a release, and returns the command line that starts a hard fork to it.
async fn fork_command(cluster: &Cluster, version: &str, in_flight: &str, drain: &str) -> String {
    let (release, url) = cluster.publish_healthy(version, version).await;
    format!(
        "roll {version} --url {url} --sha256 {} --hard-fork --in-flight {in_flight} --drain-timeout {drain} {}",
        release.sha256,
        FAST_ROLL_FLAGS.join(" ")
    )
}

/// Matches the fact that records n1 as partitioned, with the failure class that the runbook
/// expects.
fn is_cut_off(fact: &Fact) -> bool {
    matches!(fact, Fact::CutOff { node, class: Class::PartitionRequired, .. } if node.as_str() == "n1")
}

fn is_step_entry(fact: &Fact, name: &str, wanted: Step) -> bool {
    matches!(fact, Fact::StepEntered { node, step, .. } if node.as_str() == name && *step == wanted)
}

/// Starts the cutover, and partitions n1 once it is drained but its database still runs. Returns
/// when the other databases have stopped, n2 has rebooted, and the journal records the partition.
async fn start_and_partition(test_cluster: &mut FaultCluster, command: &str) {
    let mut journal = Journal::read(test_cluster.api()).await.unwrap();
    let start_index = journal.records.len();
    // Hold one host in its drain step, so that n1 is partitioned before its database stops. In a
    // fork, holding n3 is enough, because no database stops until all are drained. A rollback does
    // not wait for that, so n1 itself is held.
    let is_rollback = command == "rollback";
    let hold_path = hold_file(&test_cluster.cluster, if is_rollback { "n1" } else { "n3" });
    fs::write(&hold_path, "").unwrap();
    if is_rollback {
        let fork_plan = scope_status(&test_cluster.cluster, "all")
            .await
            .plan
            .unwrap();
        test_cluster
            .api()
            .start_rollback(fork_plan, command)
            .await
            .unwrap();
    } else {
        let arguments: Vec<&str> = command.split(' ').chain(["--yes", "--detach"]).collect();
        run_cli_ok(&test_cluster.cluster, "n3", &arguments).await;
    }
    let is_held = async || !fs::read(&hold_path).unwrap().is_empty();
    wait_until(WAIT_TIMEOUT, "a host is held in its drain", is_held).await;
    if !is_rollback {
        let is_drained = |fact: &Fact| is_step_entry(fact, "n1", Step::Swapping);
        let drained =
            stage::wait_for_fact(&mut journal, start_index, WAIT_TIMEOUT, is_drained).await;
        drained.unwrap();
    }
    let others = ["n2", "n3"].map(str::to_owned);
    test_cluster.links.cut(both_ways("n1", &others));
    fs::remove_file(hold_path).unwrap();
    // Read the journal only from the other members, because n1's copy is now stale.
    let mut api = test_cluster.api().clone();
    api.members.remove(0);
    let mut journal = Journal::new(api);
    // A node's `Restarting` step begins by stopping its database.
    for name in &others {
        let stops = |fact: &Fact| is_step_entry(fact, name, Step::Restarting);
        let stops = stage::wait_for_fact(&mut journal, start_index, WAIT_TIMEOUT, stops).await;
        stops.unwrap_or_else(|last| {
            panic!("{name} did not stop its database; last records: {last}")
        });
        let address = &test_cluster.cluster.databases()[name];
        let is_down = async || request("GET", address, "/health", None).await.is_err();
        wait_until(WAIT_TIMEOUT, "the database has stopped", is_down).await;
    }
    reboot(&mut test_cluster.cluster, "n2").await;
    test_cluster.refresh_pids();
    let partition_record =
        stage::wait_for_fact(&mut journal, start_index, WAIT_TIMEOUT, is_cut_off).await;
    partition_record.unwrap();
    if !is_rollback {
        let output = run_cli(&test_cluster.cluster, "n3", &["scope", "partitions", "all"]).await;
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains("n1 is unreachable"), "{output:?}");
    }
}

/// Runs one complete cutover, and returns what happened to the sessions. `command` is a command
/// line from `fork_command`, or `rollback`.
async fn cut_over(
    test_cluster: &mut FaultCluster,
    clients: &Clients,
    command: &str,
    [old, new]: [&str; 2],
) -> SessionOutcomes {
    let start_index = clients.responses().len();
    clients.wait_until_served(&NAMES, old).await;
    start_and_partition(test_cluster, command).await;
    if !command.contains("delegate") {
        // Confirm that an overlap is possible: the old release on n1 still serves clients.
        clients.wait_until_served(&["n1"], old).await;
    }
    // Heal the partition. The cutover must then complete.
    test_cluster.links.heal();
    let during = scope_status(&test_cluster.cluster, "all").await;
    assert!(during.partition_required, "{during:?}");
    clients.wait_until_served(&NAMES, new).await;
    let is_idle =
        async || scope_status(&test_cluster.cluster, "all").await.transition == Transition::Idle;
    wait_until(WAIT_TIMEOUT, "the plan has ended", is_idle).await;
    let after = scope_status(&test_cluster.cluster, "all").await;
    let residency = match command {
        "rollback" => Residency::LegacyOnly,
        _ => Residency::TargetOnly,
    };
    assert_eq!((after.residency, after.failure), (residency, None));
    let responses = &clients.responses()[start_index..];
    let gap_ms = checks::gap_us(responses, old, new).unwrap() / 1_000;
    let outcomes = checks::session_outcomes(responses, old).unwrap();
    let response_count = responses.len();
    println!(
        "{old} to {new}: {response_count} responses, no service for {gap_ms} ms, {outcomes:?}"
    );
    outcomes
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn cutover_aborts_or_delegates_sessions_without_version_overlap() {
    let mut test_cluster = setup().await;
    let observer = stage::observe(&test_cluster.cluster).await;
    assert!(
        !scope_status(&test_cluster.cluster, "all")
            .await
            .partition_required
    );
    let clients = Clients::start(&test_cluster.cluster);
    clients.wait_until_served(&NAMES, "1.0.0").await;

    // Control case: the clients' work really is in flight, so a fork that waits for it to finish
    // fails.
    let finish = fork_command(&test_cluster.cluster, "1.0.1", "finish", "2s").await;
    let arguments: Vec<&str> = finish.split(' ').chain(["--yes"]).collect();
    run_cli(&test_cluster.cluster, "n3", &arguments).await;
    stage::assert_rolled_back(&test_cluster.cluster, Class::DrainFailed).await;
    assert!(clients.responses().iter().all(|entry| entry.code.is_none()));

    // The drain timeout exceeds the test's, so the test fails if a host waits for the sessions.
    let abort = fork_command(&test_cluster.cluster, "1.1.0", "abort", "10m").await;
    let delegate = fork_command(&test_cluster.cluster, "1.2.0", "delegate", "10m").await;
    for (command, versions, (delegated, aborted)) in [
        (&*abort, ["1.0.0", "1.1.0"], (0, CLIENTS)),
        ("rollback", ["1.1.0", "1.0.0"], (0, CLIENTS)),
        (&*delegate, ["1.0.0", "1.2.0"], (CLIENTS, 0)),
    ] {
        let outcomes = cut_over(&mut test_cluster, &clients, command, versions).await;
        assert_eq!(
            outcomes,
            SessionOutcomes { delegated, aborted },
            "{command}"
        );
    }
    assert_eq!(checks::find_overlap(&observer.observations()), None);
}
