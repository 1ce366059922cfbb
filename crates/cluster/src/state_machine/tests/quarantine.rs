//! Tests quarantined and revoked releases: how a release enters and leaves quarantine, and the
//! effect on a plan.
//!
//! No plan may install a quarantined release. An operator can lift a quarantine, unless the release
//! repository has revoked the release. A grant is the leader's decision to disrupt a node, and a
//! permit is the host's lease for a drain or restart.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{IntentResult, Rejoin};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::releases::quarantine::{Cause, Revocation};
use aegis_updates_model::releases::repository::{Metadata, Repository, Versions};

use crate::state_machine::commands::{
    Command, LiftQuarantine, Purpose, QuarantineRelease, ScheduleRolls, TrustRepository,
    UpdateMetadata,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{
    ALLOWED_URL, PLAN, TestCluster, execute, healthy, new_binary, old_binary, spec,
};

fn create_plan() -> Command {
    Command::CreatePlan(spec(Strategy::default()))
}

fn lift() -> Command {
    let sha256 = new_binary().digest;
    Command::LiftQuarantine(LiftQuarantine { sha256 })
}

/// Returns a plan that ended after `n3` failed with `class` and rolled back. `n2` stays on the
/// release.
fn plan_failed_with(class: Class) -> TestCluster {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.update(2);
    fail_node(&mut cluster, class);
    cluster.apply_as_leader(cluster.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
    cluster.permit(3, PermitKind::Drain).unwrap();
    cluster.permit(3, PermitKind::Restart).unwrap();
    cluster.node(3).database = healthy(old_binary());
    let rejoin = Rejoin::Peers;
    cluster
        .report_result(3, IntentResult::RolledBack { rejoin }, true)
        .unwrap();
    assert_eq!(cluster.status(), Status::Failed);
    cluster
}

/// Updates `n3` and reports that its verification failed with `class`.
pub(crate) fn fail_node(cluster: &mut TestCluster, class: Class) {
    cluster.start_update(3);
    let database = &mut cluster.node(3).database;
    *database = healthy(new_binary());
    database.healthy = false;
    let failed = IntentResult::Failed {
        step: Step::Verifying,
        class,
        detail: "it answered 503".to_owned(),
    };
    cluster.report_result(3, failed, true).unwrap();
}

/// Inserts a trusted repository directly, as if it had been added before the plan.
pub(crate) fn trust_repository(cluster: &mut TestCluster) -> Repository {
    let repository = Repository {
        url: format!("{ALLOWED_URL}releases"),
        product: "aegis-server".to_owned(),
        root: "{}".to_owned(),
        metadata: Metadata::default(),
        window: None,
        cohorts: BTreeSet::new(),
    };
    cluster.state.repositories.insert(repository.clone());
    repository
}

/// Applies repository metadata of this version that revokes the new release.
pub(crate) fn revoke(cluster: &mut TestCluster, version: u64) -> Result<Reply, Refusal> {
    let revocation = Revocation {
        version: "1.1.0".to_owned(),
        reason: "it loses writes".to_owned(),
    };
    let metadata = Metadata {
        versions: Versions {
            root: 1,
            timestamp: version,
            snapshot: version,
            targets: version,
        },
        revoked: BTreeMap::from([(new_binary().digest, revocation)]),
        ..Metadata::default()
    };
    cluster.apply_as_member(1, Command::UpdateMetadata(UpdateMetadata { metadata }))
}

#[test]
fn download_of_imported_metadata_ends_the_import() {
    let mut cluster = TestCluster::with_nodes(3);
    trust_repository(&mut cluster);
    for (is_imported, reply, stays_imported) in [
        (true, Reply::Done, true),
        (true, Reply::Unchanged, true),
        (false, Reply::Done, false),
        (false, Reply::Unchanged, false),
    ] {
        let mut metadata = Metadata {
            is_imported,
            ..Metadata::default()
        };
        metadata.versions.timestamp = 1;
        let result = cluster.apply_as_member(1, UpdateMetadata { metadata }.into());
        assert_eq!(result, Ok(reply));
        let stored = &cluster.state.repositories[&()].metadata;
        assert_eq!(stored.is_imported, stays_imported);
    }
}

#[test]
fn unhealthy_release_is_quarantined_until_lifted() {
    let mut cluster = plan_failed_with(Class::HealthGateFailed);
    let refused = cluster.apply_as_operator(create_plan());
    assert!(
        matches!(&refused, Err(Refusal::Quarantined { why, .. }) if why.contains("503")),
        "{refused:?}"
    );
    assert_eq!(cluster.apply_as_operator(lift()), Ok(Reply::Done));
    assert!(cluster.apply_as_operator(create_plan()).is_ok());
    let repeated = cluster.apply_as_operator(lift());
    assert!(matches!(repeated, Err(Refusal::NotQuarantined { .. })));
    // A version mismatch does not quarantine the release, so the operator can correct the version
    // immediately.
    let mut cluster = plan_failed_with(Class::VersionMismatch);
    assert!(cluster.apply_as_operator(create_plan()).is_ok());
}

#[test]
fn rollback_target_is_never_quarantined() {
    for (previous_binary, is_quarantined) in [(old_binary(), true), (new_binary(), false)] {
        let mut cluster = TestCluster::rolling(3, Strategy::default());
        // If `n1` ran the new release before the plan, it would roll back to that release.
        cluster.progress(1).rollback_target = Some(previous_binary);
        fail_node(&mut cluster, Class::HealthGateFailed);
        cluster.node(3).database = healthy(old_binary());
        cluster.apply_as_leader(cluster.grant(3, Purpose::Rollback { is_unhealthy: true }, &[3]));
        cluster.permit(3, PermitKind::Drain).unwrap();
        cluster.permit(3, PermitKind::Restart).unwrap();
        let rejoin = Rejoin::Peers;
        cluster
            .report_result(3, IntentResult::RolledBack { rejoin }, true)
            .unwrap();
        assert_eq!(cluster.status(), Status::RolledBack);
        assert_eq!(
            cluster.state.quarantine.contains_key(&new_binary().digest),
            is_quarantined
        );
    }
}

#[test]
fn revocation_during_staging_fails_plan() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    trust_repository(&mut cluster);
    assert_eq!(revoke(&mut cluster, 1), Ok(Reply::Done));
    assert_eq!(cluster.status(), Status::Failed);
    assert!(
        cluster.node(2).intent.is_none(),
        "the host should stop staging"
    );
    assert!(matches!(
        cluster.apply_as_operator(create_plan()),
        Err(Refusal::Revoked { .. })
    ));
    assert!(matches!(
        cluster.apply_as_operator(lift()),
        Err(Refusal::Revoked { .. })
    ));
}

#[test]
fn revocation_during_update_rolls_back_and_blocks_permits() {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    trust_repository(&mut cluster);
    cluster.update(2);
    cluster.apply_as_leader(cluster.grant(3, Purpose::Update, &[]));
    cluster.permit(3, PermitKind::Drain).unwrap();
    revoke(&mut cluster, 1).unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
    let class = cluster.plan().rollback.as_ref().map(|cause| cause.class);
    assert_eq!(class, Some(Class::ReleaseRevoked));
    assert!(cluster.permit(3, PermitKind::Restart).is_err());
}

#[test]
fn paused_plan_with_revoked_release_resumes_as_rollback() {
    use crate::state_machine::commands::{PausePlan, ResumePlan};
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    trust_repository(&mut cluster);
    cluster.update(2);
    cluster
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    revoke(&mut cluster, 1).unwrap();
    assert!(matches!(cluster.status(), Status::Paused { .. }));
    let (plan, direction) = (PLAN, None);
    cluster
        .apply_as_operator(Command::ResumePlan(ResumePlan { plan, direction }))
        .unwrap();
    assert_eq!(cluster.status(), Status::RollingBack);
}

#[test]
fn revocation_survives_older_metadata_and_manual_quarantine() {
    let mut cluster = TestCluster::with_nodes(3);
    let missing = revoke(&mut cluster, 1);
    assert_eq!(missing, Err(Refusal::NoRepository));
    trust_repository(&mut cluster);
    let manual_quarantine = Command::QuarantineRelease(QuarantineRelease {
        sha256: new_binary().digest,
        version: "1.1.0".to_owned(),
    });
    assert_eq!(
        cluster.apply_as_operator(manual_quarantine.clone()),
        Ok(Reply::Done)
    );
    assert_eq!(
        cluster.apply_as_operator(manual_quarantine.clone()),
        Ok(Reply::Unchanged)
    );
    // A revocation replaces the manual quarantine. Neither a repeated quarantine nor older metadata
    // undoes it.
    revoke(&mut cluster, 5).unwrap();
    let cause =
        |cluster: &TestCluster| cluster.state.quarantine[&new_binary().digest].cause.clone();
    assert_eq!(cause(&cluster), Cause::Revoked);
    assert_eq!(
        cluster.apply_as_operator(manual_quarantine),
        Ok(Reply::Unchanged)
    );
    assert_eq!(revoke(&mut cluster, 4), Ok(Reply::Unchanged));
    let stored = cluster.state.repositories[&()].metadata.versions;
    assert_eq!((stored.timestamp, cause(&cluster)), (5, Cause::Revoked));
    assert!(matches!(
        cluster.apply_as_operator(execute()),
        Err(Refusal::UnknownPlan { .. })
    ));
}

/// The active plan's release was checked against the previous repository, or against none.
#[test]
fn repository_change_needs_idle_cluster_and_keeps_window() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    let repository = trust_repository(&mut cluster);
    let trust = |url: &str| {
        let url = format!("{ALLOWED_URL}{url}");
        let repository = Repository {
            url,
            ..repository.clone()
        };
        Command::TrustRepository(TrustRepository { repository })
    };
    assert_eq!(
        cluster.apply_as_operator(trust("other")),
        Err(Refusal::PlanLive { plan: PLAN })
    );
    // The revocation ends the plan, so the repository can now be changed.
    revoke(&mut cluster, 1).unwrap();
    let window: Option<Window> = "sun 02:00-04:00".parse().ok();
    let schedule = ScheduleRolls {
        window: Some(window.clone()),
        cohorts: None,
    };
    cluster
        .apply_as_operator(Command::ScheduleRolls(schedule))
        .unwrap();
    assert_eq!(cluster.apply_as_operator(trust("other")), Ok(Reply::Done));
    assert_eq!(cluster.state.repositories[&()].window, window);
    // Trusting a new repository clears the old one's revocations.
    assert!(cluster.state.quarantine.is_empty());
}
