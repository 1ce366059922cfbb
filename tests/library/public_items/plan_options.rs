//! The released items of `orchestrator::options`.

use aegis_updates::orchestrator::options::*;
use aegis_updates::orchestrator::{self, ClusterNode, Error, UpdateOrchestrator, UpdatePlan};

use super::*;

fields! {
    PlanOptions {
        kind: PlanKind, reason: Option<String>, version: Option<String>, file: Option<PathBuf>,
        binary_url: Option<String>, sha256: Option<String>, archive_sha256: Option<String>,
        nodes: Option<Vec<ClusterNode>>, scope: Option<String>, labels: Vec<String>, ttl: Option<Duration>,
        allow_downgrade: bool, allow_downtime: bool, allow_drift: bool, accept_loss: Vec<String>, skip_rehearsal: bool,
        rehearse_only: bool, review: bool, back_up_data: bool, irreversible: bool, snapshot: bool,
        restore_copy: Option<String>, max_unavailable: Option<MaxUnavailable>, min_available: Option<u32>,
        order: Option<Order>, window: Option<String>, canary: Option<u32>, hard_fork: bool, hooks: Vec<String>,
        on_node_failure: Option<OnNodeFailure>, on_unreachable: Option<OnUnreachable>,
        on_quorum_loss: Option<OnQuorumLoss>, on_handoff_failure: Option<OnHandoffFailure>,
        unreachable_after: Option<Duration>, progress_deadline: Option<Duration>, rollback_deadline: Option<Duration>,
        rollback_notice: Option<Duration>, deadlines: Deadlines,
    }
    Deadlines {
        staging: Option<Duration>, drain_grace: Option<Duration>, drain: Option<Duration>, in_flight: Option<InFlight>,
        flush: Option<Duration>, backup: Option<Duration>, stop: Option<Duration>, start: Option<Duration>,
        verify: Option<Duration>, rejoin: Option<Duration>, ready_settle: Option<Duration>, soak: Option<Duration>,
        health_grace: Option<Duration>, health_interval: Option<Duration>, health_timeout: Option<Duration>,
        health_successes: Option<u32>, staging_retries: Option<u32>, restart_retries: Option<u32>,
    }
}
variants! {
    PlanKind { Update, Restart, Drain }
    MaxUnavailable { Nodes { 0 }, Percent { 0 }, Auto }
    Order { Name, Zone }
    OnNodeFailure { RollbackNode, RollbackAll, Pause }
    OnUnreachable { Pause, Skip }
    OnQuorumLoss { RollbackAll, Pause }
    OnHandoffFailure { Proceed, Pause }
    InFlight { Drain, Finish, Abort, Delegate }
}
traits! {
    [Debug + Clone + Default + Eq] for PlanOptions, Deadlines;
    [Debug + Copy + Default + Eq] for PlanKind;
    [Debug + Copy + Eq] for MaxUnavailable;
    [Debug + Copy + Eq + Serialize + DeserializeOwned]
        for Order, OnNodeFailure, OnUnreachable, OnQuorumLoss, OnHandoffFailure, InFlight;
}

async fn functions(orchestrator: &UpdateOrchestrator, options: &orchestrator::PlanOptions) {
    let _: fn(u32) -> MaxUnavailable = MaxUnavailable::Nodes;
    let _: fn(u8) -> MaxUnavailable = MaxUnavailable::Percent;
    let _: &PlanOptions = options;
    let _: Result<UpdatePlan, Error> = orchestrator.create_plan_with(options).await;
}
