//! Tests that a roll pauses if clients' statements fail on the release, and only then.

use std::fs;
use std::process::Output;
use std::time::Duration;

use aegis_updates_http_client::{self as http_client, TlsTrust};
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::stage::run_cli;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::traffic::Client;
use super::{AegisCluster, NEW};

const SELECT: &str = "SELECT * FROM items";
/// Unlike a write, it is not replicated, so the peers' retries do not add to its failures.
const FILTER: &str = "SELECT * FROM items WHERE id = 1";
const INVALID: &str = "SELECT * FROM missing";

/// Sends statements forever. `next` maps a statement's number to its text and the milliseconds until
/// the next one. Each has another client address, which avoids the rate limit.
async fn send(node: Client, mut next: impl FnMut(u64) -> (&'static str, u64)) {
    let client = http_client::builder(TlsTrust::NoCertificates)
        .pool_max_idle_per_host(0)
        .timeout(Duration::from_millis(900))
        .build()
        .unwrap();
    for number in 0..u64::MAX {
        let (sql, pause_ms) = next(number);
        let request = client
            .post(format!("http://{}/api/v1/query", node.address))
            .header("x-forwarded-for", format!("192.0.2.{}", number % 250))
            .json(&json!({ "sql": sql }));
        let _ = tokio::join!(request.send(), sleep(Duration::from_millis(pause_ms)));
    }
}

async fn cli(aegis: &AegisCluster, line: &str) -> Output {
    run_cli(&aegis.cluster, "n1", &Vec::from_iter(line.split(' '))).await
}

/// Rolls to an altered copy of the new server.
async fn roll(aegis: &AegisCluster, flags: &str, alter: impl FnOnce(&mut Vec<u8>)) -> Output {
    let mut binary = fs::read(&aegis.new.0.path).unwrap();
    alter(&mut binary);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, binary).unwrap();
    let release = Release::from_file(NEW, file.path()).unwrap();
    let (release, url) = aegis.cluster.publish_existing(&release).await.unwrap();
    let source = format!("--url {url} --sha256 {}", release.sha256);
    cli(
        aegis,
        &format!("--yes roll {NEW} {source} --drain-grace 0s --ready-settle 0s {flags}"),
    )
    .await
}

/// Returns each node's note about its statements, which is empty before its update.
async fn notes(aegis: &AegisCluster, plan: u8) -> Vec<String> {
    let output = cli(aegis, &format!("plan show p-{plan} -o json")).await;
    let response: Value = serde_json::from_slice(&output.stdout).unwrap();
    let note = |node: &Value| {
        let notes = node["data_notes"].as_array().unwrap().iter();
        notes
            .filter_map(Value::as_str)
            .filter(|it| it.starts_with("statements "))
            .collect::<String>()
    };
    response["plan"]["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(note)
        .collect()
}

/// Uses the default soak, and the rate that Aegis allows one client.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Aegis and root: cargo xtask suites aegis-statements"]
async fn release_that_fails_a_third_pauses_after_its_first_node() {
    let aegis = AegisCluster::new(&[]).await;
    let mut clients = JoinSet::new();
    for node in &aegis.nodes {
        clients.spawn(send(node.clone(), |number| {
            ([SELECT, SELECT, FILTER][number as usize % 3], 600)
        }));
    }
    sleep(Duration::from_secs(20)).await;
    let output = roll(&aegis, "--soak 30s", |binary| {
        for index in 0..binary.len() {
            if binary[index] == b'W' && binary[index..].starts_with(b"WHERE") {
                binary[index + 4] = b'F';
            }
        }
    })
    .await;
    let screen = String::from_utf8_lossy(&output.stdout);
    println!("{screen}");
    for expected in ["is paused", "plan resume p-1", "rollback p-1"] {
        assert!(screen.contains(expected), "{output:?}");
    }
    let mut notes = notes(&aegis, 1).await;
    notes.retain(|note| !note.is_empty());
    assert!(
        matches!(&notes[..], [note] if note.contains("fail more often")),
        "{notes:?}"
    );
    let output = aegis.roll_back(&["p-1"]).await;
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Aegis and root: cargo xtask suites aegis-statements"]
async fn twenty_good_rolls_never_pause() {
    join_all([1, 2, 3, 4].map(five_good_rolls)).await;
}

/// n1 is idle, n2 gets bursts, and each statement on n3 fails with a probability of 30%.
async fn five_good_rolls(seed: u64) {
    let aegis = AegisCluster::new(&[]).await;
    let (mut clients, mut random) = (JoinSet::new(), Random::new(seed));
    clients.spawn(send(aegis.nodes[1].clone(), |number| {
        (SELECT, if number.is_multiple_of(40) { 1_500 } else { 0 })
    }));
    clients.spawn(send(aegis.nodes[2].clone(), move |_| {
        (if random.percent(30) { INVALID } else { SELECT }, 50)
    }));
    sleep(Duration::from_secs(4)).await;
    let mut steady = 0;
    for plan in 1..=5_u8 {
        let output = roll(&aegis, "--soak 4s --skip-rehearsal", |binary| {
            binary.push(plan)
        })
        .await;
        assert!(output.status.success(), "{output:?}");
        let notes = notes(&aegis, plan).await;
        println!("cluster {seed}, roll {plan}: {notes:#?}");
        assert!(notes[0].contains("too little traffic"), "{notes:?}");
        assert!(notes[1].contains("are steady"), "{notes:?}");
        steady += usize::from(notes[2].contains("are steady"));
    }
    // Chance can make a comparison of random errors inconclusive.
    assert!(steady >= 4, "n3 was judged in only {steady} rolls");
}
