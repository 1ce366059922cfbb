//! The released items of `maintenance`.

use std::collections::BTreeSet;
use std::sync::Arc;

use aegis_updates::maintenance::*;
use aegis_updates::orchestrator::Connection;
use futures_util::future::BoxFuture;

use super::*;

fields! {
    OtaManager { version: String, binary_url: Option<String>, sha256: Option<String>, config: OTAConfig }
    ActivationReport {
        decision: ActivationDecision, policy_reasons: Vec<ActivationReason>, plan_blockers: Vec<ActivationReason>,
    }
    ScopeStatus {
        residency: Residency, transition: Transition, plan: Option<String>,
        rollback_preference: Option<RollbackPreference>,
    }
    UpgradeProgress {
        plan: String, version: String, started: bool, ready_count: usize, total_devices: usize, threshold: usize,
        approvals: usize, approvals_needed: usize,
    }
}
exact_fields! {
    MaintenanceServiceConfig { snapshot: SnapshotConfig, ota: OTAConfig, cache: CacheConfig }
    CacheConfig { source: Option<Source> }
    SnapshotConfig { proposal_timeout: Duration, approval_timeout: Duration, max_proposals: usize }
    SnapshotProposal { proposal_id: String, target_epoch: Epoch, state_digest: Hash32 }
    CapturedSnapshot { epoch: Epoch, state_digest: Hash32, journal: Hash32, members: Vec<String> }
    MaintenanceStatus { last_snapshot_epoch: Epoch, pending_proposals: usize, fence_active: bool }
    UpgradeStatus { active_upgrades: Vec<ActiveUpgrade> }
    ActiveUpgrade { version: String, ready_count: usize, total_devices: usize, threshold: usize }
    OTAConfig { readiness_timeout: Duration, max_pending: usize, soft_fork_auto_activate: bool }
    SessionCompatibilityPlan { plan: String, partition_required: bool, in_flight: InFlightIncompatibilityAction }
    ActivationPolicy { cohorts: BTreeSet<String>, window: Option<Window>, approvals: usize }
    ActivationCandidate<'static> {
        cohort: Option<&str>, not_before_unix_ms: Option<u64>, hard_fork: bool, irreversible: bool, approvals: usize,
        takes_ms: u64, now_unix_ms: u64,
    }
    ActivationReason { code: String, detail: String }
}
variants! {
    CompatibilityClass { SoftFork, HardFork }
}
exact_variants! {
    ActivationScope { Cluster, Named { 0: String }, Nodes { 0: Vec<String> } }
    InFlightIncompatibilityAction { Drain, Finish, Abort, Delegate }
    ActivationDecision { Allow, Defer, Deny }
    Decision { Allow, Defer { 0: Vec<Reason> }, Deny { 0: Vec<Reason> } }
    Reason {
        NotScheduled, OtherCohort { 0: String }, Outside { 0: Window }, TooEarly { left_ms: u64 }, Approvals, HardFork,
        Irreversible, NotNewest, Active, Planned { 0: _ }, Live { 0: _ }, Held { 0: String },
        Refused { code: &str, detail: String }, Unwell { 0: _ },
    }
    Residency { LegacyOnly, Coexisting, TargetOnly }
    Transition { Idle, AwaitingCutover, CuttingOver, RollingBack }
    RollbackPreference { Automatic, Manual }
}
traits! {
    [Debug] for MaintenanceService;
    [Debug + Clone] for MaintenanceServiceConfig, OtaManager;
    [Debug + Clone + Default] for CacheConfig, ActivationPolicy;
    [Debug + Copy] for SnapshotConfig;
    [Debug + Copy + Default] for OtaPolicyEvaluator, OTAConfig, ActivationCandidate<'static>;
    [Debug + Copy + Eq] for CurrentState, MaintenanceStatus, CompatibilityClass;
    [Debug + Clone + Eq] for SnapshotProposal, CapturedSnapshot, UpgradeStatus, ActiveUpgrade, ActivationScope,
        SessionCompatibilityPlan;
    [Debug + Clone + Eq + From<Vec<Reason>>] for Decision;
    [Debug + Display + Copy + Ord] for Epoch;
    [Display] for Transition;
    [Debug + Display + Clone + Eq] for AuthorityId;
    [Debug + Display + Copy + Ord + Hash + FromStr + Serialize + DeserializeOwned] for Hash32;
    [Debug + Display + Clone + Eq + FromStr + Serialize + DeserializeOwned] for Window;
    [Debug + Copy + Default + Eq + Serialize + DeserializeOwned] for InFlightIncompatibilityAction;
    [Debug + Clone + Eq] for ActivationReport, ScopeStatus;
    [Debug + Clone + Eq + Serialize] for UpgradeProgress;
    [Debug + Copy + Eq + Serialize + DeserializeOwned] for ActivationDecision, Residency, Transition,
        RollbackPreference;
    [Debug + Clone + Eq + Serialize + DeserializeOwned] for ActivationReason;
    [StdError + Clone + Eq] for Reason, Error;
}

const _: Epoch = Epoch::new(0);
const _: u64 = Epoch::new(0).get();
const _: Hash32 = Hash32::from_bytes([0; 32]);
const _: OtaPolicyEvaluator = OtaPolicyEvaluator::new();

fn functions() {
    let _: Source = Arc::new(|_: String| any::<BoxFuture<'static, Result<Vec<u8>, Error>>>());
    let _: aegis_updates::orchestrator::Error = any::<Error>();
    let _: AuthorityId = AuthorityId::new("name");
    let _: fn(MaintenanceService, Connection) -> MaintenanceService =
        MaintenanceService::with_connection;
    let _: fn(&CurrentState) -> Hash32 = CurrentState::compute_digest;
    let _: fn(&[u8]) -> Hash32 = Hash32::of;
    let _: fn(&Hash32) -> &[u8; 32] = Hash32::as_bytes;
    let _: fn(&str) -> Result<Hash32, _> = Hash32::pasted;
    let _: fn(&Hash32) -> String = Hash32::short;
    let _: fn(&Window, u64) -> bool = Window::contains;
    let _: fn(&Window, u64) -> Option<u64> = Window::left_ms;
    let _: fn(&Window, u64) -> u64 = Window::begins_in_ms;
    let _: fn(&Window) -> u64 = Window::length_ms;
    let _: fn(&Window) -> String = Window::describe;
    let _: fn(&Window) -> _ = Window::min_cluster_version;
    let _: fn(RollbackPreference) -> &'static str = RollbackPreference::description;
    let _: aegis_updates::binary::FailureClass = any::<FailureClass>();
    let _: fn(&Reason) -> &'static str = Reason::code;
    let _: fn(&ActivationPolicy, &ActivationCandidate) -> Vec<Reason> = ActivationPolicy::reasons;
    let _: fn(&OtaPolicyEvaluator, &ActivationPolicy, &ActivationCandidate) -> Decision =
        OtaPolicyEvaluator::evaluate_activation;
}

async fn service(
    config: MaintenanceServiceConfig,
    epoch: Epoch,
    digest: Hash32,
) -> Result<(), Error> {
    let service: MaintenanceService = MaintenanceService::new(config)?;
    let () = service
        .propose_snapshot(any::<AuthorityId>(), epoch, digest)
        .await?;
    let () = service.approve_snapshot("id").await?;
    let () = service.commit_snapshot().await?;
    let _: CapturedSnapshot = service.capture_snapshot().await?;
    let _: Vec<SnapshotProposal> = service.pending_snapshots().await?;
    let _: CurrentState = service.get_current_state().await?;
    let _: MaintenanceStatus = service.snapshot_status().await?;
    let () = service
        .invalidate_cache_keys(Vec::<String>::new(), epoch)
        .await?;
    let _: bool = service.is_cache_valid("key", epoch).await?;
    let _: Result<Option<Vec<u8>>, Box<dyn StdError>> = service.get_cached("key").await;
    let () = service.cache_set("key", Vec::<u8>::new(), epoch).await?;
    let _: Vec<u8> = service.fetch_fresh("key").await?;
    let _: UpgradeStatus = service.upgrade_status().await?;
    let _: Vec<UpgradeProgress> = service.upgrade_progress().await?;
    let _: ScopeStatus = service.scope_status(&ActivationScope::Cluster).await?;
    let _: CompatibilityClass = service.compatibility_class("id").await?;
    let _: RollbackPreference = service.rollback_preference("id").await?;
    let _: Option<FailureClass> = service.failure_class("id").await?;
    let _: OtaManager = service.ota("1.0.0");
    let manager: OtaManager = OtaManager::new("1.0.0", OTAConfig::default());
    let _: ActivationReport = OtaPolicyEvaluator::new()
        .evaluate_in_cluster(&manager, &ActivationScope::Cluster)
        .await?;
    let in_flight = InFlightIncompatibilityAction::Drain;
    let cutover = manager.begin_scoped_cutover(&ActivationScope::Cluster, in_flight, false);
    let _: SessionCompatibilityPlan = cutover.await?;
    Ok(())
}
