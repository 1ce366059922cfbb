//! The released items of `orchestrator`, `rollback` and `version`.

use aegis_updates::orchestrator::*;
use aegis_updates::rollback::{
    Applied, BinaryError, Digest, restore_backup, rollback_node, rollback_nodes,
};
use aegis_updates::version::{ClusterVersionInfo, NodeVersion, VERSION, cluster_versions};

use super::*;

const _: [&str; 2] = [CONTROL_SOCKET_VARIABLE, VERSION];

fields! {
    PlanReport {
        plan: UpdatePlan, detail: Option<String>, findings: Vec<Finding>, approved_by: Vec<String>,
        approvals_needed: usize, statement: String, stale: Option<Duration>,
    }
    ClusterStatus {
        leader: Option<String>, term: u64, members: Vec<MemberStatus>, quorum_size: usize, served_by: String,
        stale: Option<Duration>,
    }
    MemberStatus { name: String, address: String, is_voter: bool, is_reachable: Option<bool> }
    Finding { node: String, message: String }
}
exact_fields! {
    ClusterNode { node_id: String, name: String, address: String, is_leader: bool }
    UpdatePlan {
        id: String, version: String, binary_url: String, sha256: String, status: UpdateStatus,
        node_statuses: Vec<(String, String)>,
    }
    Error { code: String, detail: String }
    NodeVersion {
        node_id: String, name: String, version: Option<String>, binary_sha256: Option<String>, reachable: bool,
    }
    ClusterVersionInfo { nodes: Vec<NodeVersion>, agree: bool }
}
exact_variants! {
    UpdateStatus { Pending, InProgress, Paused, RollingBack, Completed, Failed, RolledBack, Cancelled }
}
traits! {
    [Debug + Clone] for UpdateOrchestrator, Connection;
    [Debug + Clone + PartialEq] for UpdatePlan, PlanReport;
    [Debug + Clone + Eq] for ClusterNode, Finding, ClusterStatus, MemberStatus;
    [Debug + Copy + Eq + Serialize + DeserializeOwned] for UpdateStatus;
    [StdError + Clone + Eq] for Error;
    [Debug + Clone + Eq + Serialize + DeserializeOwned] for NodeVersion, ClusterVersionInfo;
}

async fn functions(
    path: &Path,
    digest: &Digest,
    node: ClusterNode,
) -> Result<(), Box<dyn StdError>> {
    let orchestrator: UpdateOrchestrator = UpdateOrchestrator::new("binary", path);
    let _: UpdateOrchestrator = orchestrator.clone().accept_loss("vault").skip_rehearsal();
    let _: Result<ClusterVersionInfo, Error> = cluster_versions().await;
    let _: Result<UpdatePlan, Error> =
        orchestrator.create_plan("version", "url", "sha256", vec![node.clone()]);
    let _: Result<(), Error> = orchestrator.execute_plan("id").await;
    let _: Result<UpdatePlan, Error> = orchestrator.get_plan("id");
    let _: Result<(), Error> = rollback_node(&orchestrator, "id", &node).await;
    let _: Result<(), Error> = rollback_nodes(&orchestrator, "id", &[node]).await;
    let _: Result<Applied, BinaryError> = restore_backup(path, path, digest).await;
    Ok(())
}

const fn connect(connection: Connection) -> UpdateOrchestrator {
    UpdateOrchestrator::connect(connection)
}

const fn configure(
    orchestrator: UpdateOrchestrator,
    nodes: u32,
    soak: Duration,
) -> UpdateOrchestrator {
    orchestrator.canary(nodes).soak(soak).require_quorum()
}

const fn has_quorum(status: &ClusterStatus) -> bool {
    status.has_quorum()
}

async fn cluster(orchestrator: &UpdateOrchestrator, file: &Path) {
    let _: Result<Connection, Error> =
        Connection::members(["url"], "token", any::<Option<&[u8]>>());
    let _: UpdateOrchestrator = orchestrator.clone().window("window");
    let _: Result<ClusterStatus, Error> = orchestrator.cluster_status().await;
    let nodes: Vec<ClusterNode> = ClusterStatus::nodes(any());
    let _: Result<UpdatePlan, Error> = orchestrator
        .create_plan_from_file("version", file, nodes)
        .await;
}

async fn lifecycle(orchestrator: &UpdateOrchestrator, report: &PlanReport, key_file: &Path) {
    let _: fn(&str, &str, Option<&[u8]>) -> Result<Connection, Error> = Connection::member;
    let _: Result<ClusterVersionInfo, Error> = orchestrator.cluster_versions().await;
    let _: Result<Vec<UpdatePlan>, Error> = orchestrator.list_plans().await;
    let _: Result<PlanReport, Error> = orchestrator.plan_report("id").await;
    let _: Result<String, Error> = orchestrator.roll_back_plan("id").await;
    let _: Result<(), Error> = orchestrator.approve_plan(report, key_file).await;
    let _: Result<(), Error> = orchestrator.pause_plan("id").await;
    let _: Result<(), Error> = orchestrator.resume_plan("id").await;
    let _: Result<(), Error> = orchestrator.resume_plan_forward("id").await;
    let _: Result<(), Error> = orchestrator.retry_node("id", "node").await;
    let _: Result<(), Error> = orchestrator.skip_node("id", "node").await;
    let _: Result<(), Error> = orchestrator.cancel_plan("id").await;
    let _: Result<(), Error> = orchestrator.wait_for_plan("id").await;
}
