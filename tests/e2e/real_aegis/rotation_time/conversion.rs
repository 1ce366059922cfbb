//! Measures the time and memory of a rollback that converts one node's documents for the old binary.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::journal::Journal;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Samples, data, print_medians, record_steps};
use crate::real_aegis::{AegisCluster, OLD};

const DOCUMENTS: &str = "documents/collections/items/documents";
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure conversion"]
async fn documents_10000() {
    measure(10_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure conversion"]
async fn documents_100000() {
    measure(100_000).await;
}

async fn measure(count: usize) {
    let aegis = AegisCluster::new(&[]).await;
    let (host, node) = (&aegis.cluster.hosts[0], &aegis.nodes[0]);
    let mut expected: BTreeMap<String, Value> = (0..count)
        .map(|id| (id.to_string(), json!(format!("value-{id:0>170}"))))
        .collect();
    let source = aegis.cluster.directory().join("generated");
    let records = expected
        .iter()
        .map(|(id, text)| json!({ "_id": id, "text": text }).to_string());
    data::write_records(&source.join("documents/items.json"), "[@]", records);
    data::load(&aegis.cluster, &source).await;
    let output = aegis.roll(&["--nodes", "n1"]).await;
    assert!(output.status.success(), "{output:?}");

    // After this change, the copy from before the roll cannot replace the conversion.
    let change = json!({ "document": { "text": "changed" } });
    node.send(Method::PUT, &format!("{DOCUMENTS}/0"), Some(change))
        .await
        .unwrap();
    expected.insert("0".to_owned(), json!("changed"));
    data::wait_until_idle(data::database_pid(host)).await;

    let mut journal = Journal::read(&aegis.cluster.api).await.unwrap();
    let before_kib = updater_kib(host);
    let (started, mut peak_kib) = (Instant::now(), before_kib);
    let mut rollback = pin!(aegis.roll_back(&[]));
    let output = loop {
        tokio::select! {
            output = &mut rollback => break output,
            () = sleep(SAMPLE_INTERVAL) => peak_kib = peak_kib.max(updater_kib(host)),
        }
    };
    let total_ms = started.elapsed().as_millis() as u64;
    assert!(output.status.success(), "{output:?}");
    let mut samples = Samples::from([("rollback_total".to_owned(), vec![total_ms])]);
    record_steps(&mut journal, "rollback", &mut samples).await;
    print_medians(&format!("conversion {count}"), &samples);
    println!("measure conversion {count}: before_kib={before_kib} peak_kib={peak_kib}");

    assert_eq!(data::wait_until_healthy(&node.address).await, OLD);
    let response = node.send(Method::GET, DOCUMENTS, None).await.unwrap();
    for document in response["documents"].as_array().unwrap() {
        let id = document["id"].as_str().unwrap();
        assert_eq!(
            expected.remove(id).as_ref(),
            Some(&document["data"]["text"]),
            "document {id}"
        );
    }
    assert!(
        expected.is_empty(),
        "{} documents are missing",
        expected.len()
    );
}

/// Returns the total resident memory of the host's daemon and of its `data-helper` processes, which
/// need not be its children. The databases that a helper starts are not included.
fn updater_kib(host: &Host) -> u64 {
    let daemon = host.daemon_pid().unwrap().to_string();
    let arguments = format!("data-helper\0--config\0{}\0", host.config_path().display());
    let is_helper = |process: &Path| {
        let command = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
        command
            .split_once('\0')
            .is_some_and(|(_, rest)| rest.starts_with(&arguments))
    };
    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes
        .map(|entry| entry.path())
        .filter(|process| process.ends_with(&daemon) || is_helper(process))
        .filter_map(|process| resident_kib(&process))
        .sum()
}

fn resident_kib(process: &Path) -> Option<u64> {
    let status = fs::read_to_string(process.join("status")).ok()?;
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    value.split_whitespace().next()?.parse().ok()
}
