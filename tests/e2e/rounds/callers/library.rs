//! A program that uses the Rust library. `tests/lab/callers.sh` runs a copy of this test binary on the first host.

use std::time::Duration;

use aegis_updates::orchestrator::options::PlanKind;
use aegis_updates::orchestrator::{Error, PlanOptions, UpdateOrchestrator};
use tokio::time::sleep;

use crate::real_aegis::NEW;
use crate::rounds::harness::timeline::POLL_INTERVAL;

#[tokio::test]
#[ignore = "a round starts it on a lab host"]
async fn child() -> Result<(), Error> {
    let Ok(call) = std::env::var("LIBRARY_CALL") else {
        return Ok(());
    };
    let orchestrator =
        UpdateOrchestrator::new("/opt/Aegis-DB/target/release/aegis-server", "/opt/db1/data");
    let mut options = PlanOptions::default();
    options.deadlines.drain_grace = Some(Duration::ZERO);
    options.deadlines.ready_settle = Some(Duration::ZERO);
    match Vec::from_iter(call.split(' '))[..] {
        ["roll", file, soak_seconds] => {
            options.version = Some(NEW.into());
            options.file = Some(file.into());
            options.deadlines.soak = Some(Duration::from_secs(soak_seconds.parse().unwrap()));
            let plan = orchestrator.create_plan_with(&options).await?;
            orchestrator.execute_plan(&plan.id).await
        }
        ["rollback", id] => {
            let rollback = orchestrator.roll_back_plan(id).await?;
            orchestrator.wait_for_plan(&rollback).await
        }
        ["drain", node] => drain(&orchestrator, node, options).await,
        ["wait", id] => orchestrator.wait_for_plan(id).await,
        _ => panic!("unknown call: {call}"),
    }
}

/// Returns once the node is drained. The drain outlasts this program.
async fn drain(
    orchestrator: &UpdateOrchestrator,
    node: &str,
    mut options: PlanOptions,
) -> Result<(), Error> {
    let mut nodes = orchestrator.cluster_status().await?.nodes();
    nodes.retain(|it| it.name == node);
    options.kind = PlanKind::Drain;
    options.nodes = Some(nodes);
    options.reason = Some("maintenance".into());
    options.ttl = Some(Duration::from_secs(3600));
    let id = orchestrator.create_plan_with(&options).await?.id;
    let drained = (node.to_owned(), "Drained".to_owned());
    let await_drained = async {
        while !orchestrator.get_plan(&id)?.node_statuses.contains(&drained) {
            sleep(POLL_INTERVAL).await;
        }
        Ok::<_, Error>(())
    };
    tokio::select! {
        result = orchestrator.execute_plan(&id) => result,
        result = await_drained => result,
    }
}
