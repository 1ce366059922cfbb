//! Hard forks under clients with work in flight, forth and back. In the middle of each, n1 is cut off from the others and
//! n2 reboots. This is also the second document's runbook for a partition.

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

/// While n1 is cut off and n2 reboots there is no quorum; that shall not be what ends the plan.
const QUORUM_LOSS_GRACE: Millis = Millis(60_000);

/// A host stays in its drain while this file is there, and adds a line to it when it got there.
fn hold(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.host(name).unwrap().directory.join("hold")
}

async fn prepared() -> Ground {
    let timings = Timings {
        quorum_loss_grace: QUORUM_LOSS_GRACE,
        // Nor shall one late answer, between the two that are left.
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

/// The words that begin a hard fork.
async fn fork(cluster: &Cluster, version: &str, in_flight: &str, drain: &str) -> String {
    let published = cluster.publish(&Recipe::sound(version), version).await;
    let (release, url) = published.unwrap();
    format!(
        "roll {version} --url {url} --sha256 {} --hard-fork --in-flight {in_flight} --drain-timeout {drain} {}",
        release.sha256,
        HASTE.join(" ")
    )
}

/// The runbook's record of who was apart, and why that matters.
fn is_cut_off(fact: &Fact) -> bool {
    matches!(fact, Fact::CutOff { node, class: Class::PartitionRequired, .. } if node.as_str() == "n1")
}

fn enters(fact: &Fact, name: &str, wanted: Step) -> bool {
    matches!(fact, Fact::StepEntered { node, step, .. } if node.as_str() == name && *step == wanted)
}

/// Gives the order, and cuts n1 off when it is drained and its database still runs. Returns when the others have stopped
/// theirs, n2 has rebooted, and the log says that n1 is cut off.
async fn until_the_middle(ground: &mut Ground, order: &str) {
    let mut journal = Journal::new(ground.api().clone());
    journal.read_on().await.unwrap();
    let begin = journal.records.len();
    // Forth nobody stops before all are drained; back nobody waits for that.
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
    // From here on n1 has nothing to tell.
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

/// One whole cutover; what became of the sessions.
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
        // The danger is real: what must not meet the new release still has clients.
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

    // The control: their work really is in flight, so a fork that waits for it gets nowhere.
    let finish = fork(&ground.cluster, "1.0.1", "finish", "2s").await;
    let words: Vec<&str> = finish.split(' ').chain(["--yes"]).collect();
    typed(&ground.cluster, "n3", &words).await;
    stage::is_back_after(&ground.cluster, Class::DrainFailed).await;
    assert!(clients.notes().iter().all(|note| note.code.is_none()));

    // Whoever waited for these drains would wait longer than this test does.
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
