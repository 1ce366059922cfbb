//! Fills the databases before the roll.

use std::fs;

use rustix::time::{ClockId, clock_gettime};

use super::dataset::Dataset;
use super::ledger::BEFORE_ROLL;
use super::requests::{self, BALLAST_SIZE};
use super::round::Round;
use super::script::{Feature, Unsaved};
use super::{audit, disk};

pub async fn populate(round: &Round) {
    let script = &round.script;
    // A table must exist on every node before its first row is replicated.
    for workload in &round.workloads {
        workload
            .send_all(script.datasets().into_iter().flat_map(requests::create))
            .await;
    }
    for (node, workload) in round.workloads.iter().enumerate() {
        for dataset in script.datasets() {
            for _ in 0..dataset.initial_records() {
                workload.insert(dataset, BEFORE_ROLL).await;
            }
        }
        let now = clock_gettime(ClockId::Realtime).tv_sec as u64;
        for feature in &script.features {
            workload.send_all(requests::prepare(*feature, now)).await;
        }
        workload.send_all([requests::backup()]).await;
        leave_unsaved(round, node).await;
        if script.has(Feature::LittleSpace) {
            disk::fill(&round.lab.disk(node), BALLAST_SIZE * 3 / 4);
        }
        let audit = audit::read_node(round, node, None)
            .await
            .expect("cannot read the datasets");
        assert!(audit.mismatches.is_empty(), "{audit:?}");
    }
}

/// The race between two saves of the graph is too rare to wait for, so this writes its result.
async fn leave_unsaved(round: &Round, node: usize) {
    let workload = &round.workloads[node];
    let graph_file = round.lab.data_dir(node).join(Dataset::Graph.files());
    let saved = fs::read_to_string(&graph_file).unwrap();
    match round.script.unsaved {
        Some(Unsaved::StaleGraph) => {
            workload.insert(Dataset::Graph, BEFORE_ROLL).await;
            fs::write(graph_file, saved).unwrap();
        }
        Some(Unsaved::GarbledGraph) => fs::write(graph_file, saved + r#"_counter":5}"#).unwrap(),
        Some(Unsaved::CustomPurpose) => {
            workload
                .send_all([requests::consent("visitor", "custom:1")])
                .await;
            workload.insert(Dataset::Consent, BEFORE_ROLL).await;
        }
        Some(Unsaved::RenamedTable) | None => {}
    }
}
