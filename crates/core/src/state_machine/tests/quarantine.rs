//! Tests quarantined and revoked releases: how a release enters and leaves quarantine, and the
//! effect on a plan.
//!
//! No plan may install a quarantined release. An operator can lift a quarantine, unless the release
//! repository has revoked the release. A grant is the leader's decision to disrupt a node, and a
//! permit is the host's lease for a drain or restart.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan (a rolling update) whose release every node has downloaded.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::failure::Class;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{IntentResult, Rejoin};
use crate::plans::plan::Status;
use crate::plans::progress::Step;
use crate::plans::strategy::Strategy;
use crate::plans::window::Window;
use crate::releases::quarantine::{Cause, Revocation};
use crate::releases::repository::{Metadata, Repository, Versions};
use crate::state_machine::commands::{
    Command, LiftQuarantine, Purpose, QuarantineRelease, ScheduleRolls, TrustRepository,
    UpdateMetadata,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{
    ALLOWED_URL, PLAN, TestCluster, execute, healthy, new_binary, old_binary, spec,
};

fn create() -> Command {
    Command::CreatePlan(spec(Strategy::default()))
}

fn lift() -> Command {
    let sha256 = new_binary().digest;
    Command::LiftQuarantine(LiftQuarantine { sha256 })
}

/// Returns a plan that ended after `n3` failed with `class` and rolled back. `n2` stays on the
/// release.
fn ended_for(class: Class) -> TestCluster {
    let mut log = TestCluster::rolling(3, Strategy::default());
    log.update(2);
    fail_node(&mut log, class);
    log.apply_as_leader(log.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
    log.permit(3, PermitKind::Drain).unwrap();
    log.permit(3, PermitKind::Restart).unwrap();
    log.node(3).database = healthy(old_binary());
    let rejoin = Rejoin::Peers;
    log.report_result(3, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(log.status(), Status::Failed);
    log
}

/// Updates `n3` and reports that its verification failed with `class`.
pub fn fail_node(log: &mut TestCluster, class: Class) {
    log.start_update(3);
    let database = &mut log.node(3).database;
    *database = healthy(new_binary());
    database.healthy = false;
    let failed = IntentResult::Failed {
        step: Step::Verifying,
        class,
        detail: "it answered 503".to_owned(),
    };
    log.report_result(3, failed, true).unwrap();
}

/// Inserts a trusted repository directly, as if it had been added before the plan.
pub fn trust_repository(log: &mut TestCluster) -> Repository {
    let repository = Repository {
        url: format!("{ALLOWED_URL}releases"),
        product: "aegis-server".to_owned(),
        root: "{}".to_owned(),
        metadata: Metadata::default(),
        window: None,
        cohorts: BTreeSet::new(),
    };
    log.state.repositories.insert(repository.clone());
    repository
}

/// Applies repository metadata of this version that revokes the new release.
pub fn revoke(log: &mut TestCluster, version: u64) -> Result<Reply, Refusal> {
    let revocation = Revocation {
        version: "1.1.0".to_owned(),
        reason: "it loses writes".to_owned(),
    };
    let metadata = Metadata {
        disputed: Default::default(),
        files: BTreeMap::new(),
        versions: Versions {
            root: 1,
            timestamp: version,
            snapshot: version,
            targets: version,
        },
        revoked: BTreeMap::from([(new_binary().digest, revocation)]),
        offers: Vec::new(),
        advice: BTreeMap::new(),
    };
    log.apply_as_member(1, Command::UpdateMetadata(UpdateMetadata { metadata }))
}

#[test]
fn unhealthy_release_is_quarantined_until_lifted() {
    let mut log = ended_for(Class::HealthGateFailed);
    let refused = log.apply_as_operator(create());
    assert!(
        matches!(&refused, Err(Refusal::Quarantined { why, .. }) if why.contains("503")),
        "{refused:?}"
    );
    assert_eq!(log.apply_as_operator(lift()), Ok(Reply::Done));
    assert!(log.apply_as_operator(create()).is_ok());
    let repeated = log.apply_as_operator(lift());
    assert!(matches!(repeated, Err(Refusal::NotQuarantined { .. })));
    // A version mismatch does not quarantine the release, so the operator can correct the version
    // immediately.
    let mut log = ended_for(Class::VersionMismatch);
    assert!(log.apply_as_operator(create()).is_ok());
}

#[test]
fn rollback_target_is_never_quarantined() {
    for (before, is_quarantined) in [(old_binary(), true), (new_binary(), false)] {
        let mut log = TestCluster::rolling(3, Strategy::default());
        // If `n1` ran the new release before the plan, it would roll back to that release.
        log.progress(1).rollback_target = Some(before);
        fail_node(&mut log, Class::HealthGateFailed);
        log.node(3).database = healthy(old_binary());
        log.apply_as_leader(log.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
        log.permit(3, PermitKind::Drain).unwrap();
        log.permit(3, PermitKind::Restart).unwrap();
        let rejoin = Rejoin::Peers;
        log.report_result(3, IntentResult::RolledBack { rejoin }, true)
            .unwrap();
        assert_eq!(log.status(), Status::RolledBack);
        assert_eq!(
            log.state.quarantine.contains_key(&new_binary().digest),
            is_quarantined
        );
    }
}

#[test]
fn revocation_during_staging_fails_plan() {
    let mut log = TestCluster::staging(3, Strategy::default());
    trust_repository(&mut log);
    assert_eq!(revoke(&mut log, 1), Ok(Reply::Done));
    assert_eq!(log.status(), Status::Failed);
    assert!(log.node(2).intent.is_none(), "the host should stop staging");
    assert!(matches!(
        log.apply_as_operator(create()),
        Err(Refusal::Revoked { .. })
    ));
    assert!(matches!(
        log.apply_as_operator(lift()),
        Err(Refusal::Revoked { .. })
    ));
}

#[test]
fn revocation_during_update_rolls_back_and_blocks_permits() {
    let mut log = TestCluster::rolling(3, Strategy::default());
    trust_repository(&mut log);
    log.update(2);
    log.apply_as_leader(log.grant(3, Purpose::Update, &[]));
    log.permit(3, PermitKind::Drain).unwrap();
    revoke(&mut log, 1).unwrap();
    assert_eq!(log.status(), Status::RollingBack);
    let class = log.plan().rollback.as_ref().map(|cause| cause.class);
    assert_eq!(class, Some(Class::ReleaseRevoked));
    assert!(log.permit(3, PermitKind::Restart).is_err());
}

#[test]
fn paused_plan_with_revoked_release_resumes_as_rollback() {
    use crate::state_machine::commands::{PausePlan, ResumePlan};
    let mut log = TestCluster::rolling(3, Strategy::default());
    trust_repository(&mut log);
    log.update(2);
    log.apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    revoke(&mut log, 1).unwrap();
    assert!(matches!(log.status(), Status::Paused { .. }));
    let (plan, direction) = (PLAN, None);
    log.apply_as_operator(Command::ResumePlan(ResumePlan { plan, direction }))
        .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

#[test]
fn revocation_survives_older_metadata_and_manual_quarantine() {
    let mut log = TestCluster::with_nodes(3);
    let missing = revoke(&mut log, 1);
    assert_eq!(missing, Err(Refusal::NoRepository));
    trust_repository(&mut log);
    let manual_quarantine = Command::QuarantineRelease(QuarantineRelease {
        sha256: new_binary().digest,
        version: "1.1.0".to_owned(),
    });
    assert_eq!(
        log.apply_as_operator(manual_quarantine.clone()),
        Ok(Reply::Done)
    );
    assert_eq!(
        log.apply_as_operator(manual_quarantine.clone()),
        Ok(Reply::Unchanged)
    );
    // A revocation replaces the manual quarantine. Neither a repeated quarantine nor older metadata
    // undoes it.
    revoke(&mut log, 5).unwrap();
    let cause = |log: &TestCluster| log.state.quarantine[&new_binary().digest].cause.clone();
    assert_eq!(cause(&log), Cause::Revoked);
    assert_eq!(
        log.apply_as_operator(manual_quarantine),
        Ok(Reply::Unchanged)
    );
    assert_eq!(revoke(&mut log, 4), Ok(Reply::Unchanged));
    let stored = log.state.repositories[&()].metadata.versions;
    assert_eq!((stored.timestamp, cause(&log)), (5, Cause::Revoked));
    assert!(matches!(
        log.apply_as_operator(execute()),
        Err(Refusal::UnknownPlan { .. })
    ));
}

/// The active plan's release was checked against the previous repository, or against none.
#[test]
fn repository_change_needs_idle_cluster_and_keeps_window() {
    let mut log = TestCluster::staging(3, Strategy::default());
    let repository = trust_repository(&mut log);
    let trust = |url: &str| {
        let url = format!("{ALLOWED_URL}{url}");
        let repository = Repository {
            url,
            ..repository.clone()
        };
        Command::TrustRepository(TrustRepository { repository })
    };
    assert_eq!(
        log.apply_as_operator(trust("other")),
        Err(Refusal::PlanLive { plan: PLAN })
    );
    // The revocation ends the plan, so the repository can now be changed.
    revoke(&mut log, 1).unwrap();
    let window: Option<Window> = "sun 02:00-04:00".parse().ok();
    let schedule = ScheduleRolls {
        window: window.clone(),
        cohorts: BTreeSet::new(),
    };
    log.apply_as_operator(Command::ScheduleRolls(schedule))
        .unwrap();
    assert_eq!(log.apply_as_operator(trust("other")), Ok(Reply::Done));
    assert_eq!(log.state.repositories[&()].window, window);
    // Trusting a new repository clears the old one's revocations.
    assert!(log.state.quarantine.is_empty());
}
