//! Measures the longest write pause in a roll of etcd, and in a scripted runbook that moves the
//! leader before it stops it. `N` sets the number of rolls of each, which alternate.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::variables::env_number;

use super::median;
use crate::data_loss::assert_output;
use crate::etcd::client::Writer;
use crate::etcd::{EtcdCluster, releases, unmanaged};

/// Names the step that a node last entered before this time.
async fn step_at(etcd: &EtcdCluster, unix_ms: u64) -> String {
    let journal = Journal::read(&etcd.cluster.api).await.unwrap();
    let mut earlier = journal
        .records
        .iter()
        .filter(|it| it.at_ms <= unix_ms)
        .rev();
    let step = earlier.find_map(|record| match &record.fact {
        Fact::StepEntered { node, step, .. } => Some(format!("{step:?} of {node}")),
        _ => None,
    });
    step.unwrap_or_else(|| "the preview".to_owned())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask bench`"]
async fn etcd_roll() {
    let [old, new] = releases();
    let (mut rolled_us, mut scripted_us) = (Vec::new(), Vec::new());
    for _ in 0..env_number("N").unwrap_or(5) {
        let etcd = EtcdCluster::start(&old).await;
        let writer = Writer::start(&etcd.addresses);
        assert_output(&etcd.roll(&new, &[]).await, 0, &[]);
        let writes = writer.finish().await;
        rolled_us.push(writes.longest.as_micros() as u64);
        let step = step_at(&etcd, writes.longest_at_ms).await;
        println!("samples: {:?} during {step}", writes.longest);
        drop(etcd);

        let (_network, mut etcd) = unmanaged::start(&old).await;
        let writer = Writer::start(&etcd.addresses);
        unmanaged::run_runbook(&mut etcd, &new).await;
        scripted_us.push(writer.finish().await.longest.as_micros() as u64);
    }
    println!("samples: roll {rolled_us:?} µs, runbook {scripted_us:?} µs");
    println!(
        "measure etcd_roll: rolled_us={} scripted_us={}",
        median(rolled_us),
        median(scripted_us)
    );
}
