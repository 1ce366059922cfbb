//! Tests hard forks and their rollback while clients have work in flight. In a hard fork, all
//! databases stop before any starts the new release.
//!
//! Midway through each cutover, n1 is partitioned from the other members and n2 reboots. The test
//! also follows the runbook for a partition.

mod clients;
mod judged;

use std::fs;
use std::path::PathBuf;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::failure::Class;
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_core::state_machine::standing::{Residency, Transition};
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{HASTE, PATIENCE, standing, told, typed};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::timings::Timings;
use clients::{CLIENTS, Clients};
use judged::Fates;
use serde_json::json;

use crate::hard_fork::reboot;
use crate::rolls::NAMES;
use crate::rounds::ground::{Ground, TIMINGS};
use crate::rounds::strike::both_ways;

/// Long enough that the plan survives the loss of quorum while n1 is partitioned and n2 reboots.
const QUORUM_LOSS_GRACE: Millis = Millis(60_000);

/// Returns the path of a file that holds the host in its drain step for as long as it exists. The
/// host's hook appends a line when it starts waiting.
fn hold(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.host(name).unwrap().directory.join("hold")
}

async fn prepared() -> Ground {
    let timings = Timings {
        quorum_loss_grace: QUORUM_LOSS_GRACE,
        // Long enough that one late response between the two remaining members does not end the
        // plan either.
        heartbeat: Millis(400),
        election_min: Millis(1_000),
        election_max: Millis(2_000),
        ..TIMINGS
    };
    let mut ground = Ground::new(timings).await;
    for host in &ground.cluster.hosts {
        let waits = "test -e $0 || exit 0; echo held >> $0; while test -e $0; do sleep 0.05; done";
        let hook = json!(["sh", "-c", waits, hold(&ground.cluster, &host.name)]);
        let text = fs::read_to_string(host.config_path()).unwrap();
        let text = text.replace("after_drain = []", &format!("after_drain = {hook}"));
        fs::write(host.config_path(), text).unwrap();
    }
    stage::configure(&mut ground.cluster, "adapter = \"aegis\"", |host| {
        let at = format!("http://{}", host.ports.database.address());
        format!(
            "adapter = \"http\"\nhttp = {{ health = {{ url = \"{at}/health\" }}, \
             delegate = {{ url = \"{at}/sessions\", method = \"POST\" }} }}"
        )
    })
    .await;
    ground.know();
    stage::name_all(&ground.cluster).await;
    ground
}

/// Publishes a release, and returns the command line that starts a hard fork to it.
async fn fork(cluster: &Cluster, version: &str, in_flight: &str, drain: &str) -> String {
    let published = cluster.publish(&Recipe::sound(version), version).await;
    let (release, url) = published.unwrap();
    format!(
        "roll {version} --url {url} --sha256 {} --hard-fork --in-flight {in_flight} --drain-timeout {drain} {}",
        release.sha256,
        HASTE.join(" ")
    )
}

/// Matches the journal fact that records n1 as partitioned, with the failure class that the runbook
/// expects.
fn is_cut_off(fact: &Fact) -> bool {
    matches!(fact, Fact::CutOff { node, class: Class::PartitionRequired, .. } if node.as_str() == "n1")
}

fn enters(fact: &Fact, name: &str, wanted: Step) -> bool {
    matches!(fact, Fact::StepEntered { node, step, .. } if node.as_str() == name && *step == wanted)
}

/// Starts the cutover, and partitions n1 once it is drained but its database still runs. Returns
/// when the other databases have stopped, n2 has rebooted, and the journal records the partition.
async fn until_the_middle(ground: &mut Ground, order: &str) {
    let mut journal = Journal::new(ground.api().clone());
    journal.read_on().await.unwrap();
    let begin = journal.records.len();
    // In the fork no database stops until all are drained. A rollback does not wait for that.
    let goes_back = order == "rollback";
    let held = hold(&ground.cluster, if goes_back { "n1" } else { "n3" });
    fs::write(&held, "").unwrap();
    if goes_back {
        let fork = standing(&ground.cluster, "all").await.plan.unwrap();
        ground.api().begin_rollback(fork, order).await.unwrap();
    } else {
        let words: Vec<&str> = order.split(' ').chain(["--yes", "--detach"]).collect();
        told(&ground.cluster, "n3", &words).await;
    }
    let is_held = async || !fs::read(&held).unwrap().is_empty();
    wait_until(PATIENCE, "a host is held in its drain", is_held).await;
    if !goes_back {
        let is_drained = |fact: &Fact| enters(fact, "n1", Step::Swapping);
        let drained = stage::until(&mut journal, begin, PATIENCE, is_drained).await;
        drained.unwrap();
    }
    let others = ["n2", "n3"].map(str::to_owned);
    ground.links.cut(both_ways("n1", &others));
    fs::remove_file(held).unwrap();
    // Read the journal only from the other members, because n1's copy is now stale.
    let mut api = ground.api().clone();
    api.members.remove(0);
    let mut journal = Journal::new(api);
    for name in &others {
        let stops = |fact: &Fact| enters(fact, name, Step::Restarting);
        let stops = stage::until(&mut journal, begin, PATIENCE, stops).await;
        stops.unwrap_or_else(|last| panic!("{name} does not stop: {last}"));
        let address = &ground.cluster.databases()[name];
        let is_down = async || request("GET", address, "/health", None).await.is_err();
        wait_until(PATIENCE, "the others have stopped", is_down).await;
    }
    reboot(&mut ground.cluster, "n2").await;
    ground.know();
    let noted = stage::until(&mut journal, begin, PATIENCE, is_cut_off).await;
    noted.unwrap();
    if !goes_back {
        let shown = typed(&ground.cluster, "n3", &["scope", "partitions", "all"]).await;
        let text = String::from_utf8_lossy(&shown.stdout);
        assert!(text.contains("n1 is unreachable"), "{shown:?}");
    }
}

/// Runs one complete cutover, and returns what happened to the sessions.
async fn cut_over(
    ground: &mut Ground,
    clients: &Clients,
    order: &str,
    [old, new]: [&str; 2],
) -> Fates {
    let begin = clients.notes().len();
    clients.are_served(&NAMES, old).await;
    until_the_middle(ground, order).await;
    if !order.contains("delegate") {
        // Confirm that an overlap is possible: the old release on n1 still serves clients.
        clients.are_served(&["n1"], old).await;
    }
    ground.links.heal();
    let during = standing(&ground.cluster, "all").await;
    assert!(during.partition_required, "{during:?}");
    clients.are_served(&NAMES, new).await;
    let is_idle = async || standing(&ground.cluster, "all").await.transition == Transition::Idle;
    wait_until(PATIENCE, "the plan has ended", is_idle).await;
    let after = standing(&ground.cluster, "all").await;
    let residency = match order {
        "rollback" => Residency::LegacyOnly,
        _ => Residency::TargetOnly,
    };
    assert_eq!((after.residency, after.failure), (residency, None));
    let notes = &clients.notes()[begin..];
    let gap_ms = judged::gap_us(notes, old, new).unwrap() / 1_000;
    let fates = judged::fates(notes, old).unwrap();
    let answers = notes.len();
    println!("{old} to {new}: {answers} answers, nobody served for {gap_ms} ms, {fates:?}");
    fates
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_aborted_or_delegated_and_no_client_sees_both_releases_at_once() {
    let mut ground = prepared().await;
    let observer = stage::observe(&ground.cluster).await;
    assert!(!standing(&ground.cluster, "all").await.partition_required);
    let clients = Clients::start(&ground.cluster);
    clients.are_served(&NAMES, "1.0.0").await;

    // Control case: the clients' work really is in flight, so a fork that waits for it to finish
    // fails.
    let finish = fork(&ground.cluster, "1.0.1", "finish", "2s").await;
    let words: Vec<&str> = finish.split(' ').chain(["--yes"]).collect();
    typed(&ground.cluster, "n3", &words).await;
    stage::is_back_after(&ground.cluster, Class::DrainFailed).await;
    assert!(clients.notes().iter().all(|note| note.code.is_none()));

    // The drain timeout exceeds the test's, so the test fails if a host waits for the sessions.
    let abort = fork(&ground.cluster, "1.1.0", "abort", "10m").await;
    let delegate = fork(&ground.cluster, "1.2.0", "delegate", "10m").await;
    for (order, versions, (delegated, aborted)) in [
        (&*abort, ["1.0.0", "1.1.0"], (0, CLIENTS)),
        ("rollback", ["1.1.0", "1.0.0"], (0, CLIENTS)),
        (&*delegate, ["1.0.0", "1.2.0"], (CLIENTS, 0)),
    ] {
        let fates = cut_over(&mut ground, &clients, order, versions).await;
        assert_eq!(fates, Fates { delegated, aborted }, "{order}");
    }
    assert_eq!(judged::ran_at_once(&observer.record()), None);
}
