//! Tests quarantined and revoked releases: how a release enters and leaves quarantine, and the
//! effect on a plan.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::failure::Class;
use crate::fleet::intent::PermitKind;
use crate::fleet::observation::{Answer, Rejoin};
use crate::plans::plan::Status;
use crate::plans::progress::Step;
use crate::plans::strategy::Strategy;
use crate::plans::window::Window;
use crate::releases::quarantine::{Cause, Revocation};
use crate::releases::repository::{Metadata, Repository, Versions};
use crate::state_machine::commands::{
    Command, KeepMetadata, LiftQuarantine, Purpose, QuarantineRelease, ScheduleRolls,
    TrustRepository,
};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{ALLOWED, Log, PLAN, execute, healthy, new, old, spec};

fn create() -> Command {
    Command::CreatePlan(spec(Strategy::default()))
}

fn lift() -> Command {
    let sha256 = new().digest;
    Command::LiftQuarantine(LiftQuarantine { sha256 })
}

/// Returns a plan that ended after `n3` failed with `class` and rolled back. `n2` stays on the
/// release.
fn ended_for(class: Class) -> Log {
    let mut log = Log::rolling(3, Strategy::default());
    log.update(2);
    fails(&mut log, class);
    log.lead(log.grant(3, Purpose::Rollback { marked: true }, &[3]));
    log.permit(3, PermitKind::Drain).unwrap();
    log.permit(3, PermitKind::Restart).unwrap();
    log.node(3).database = healthy(old());
    let rejoin = Rejoin::Peers;
    log.answer(3, Answer::RolledBack { rejoin }, true).unwrap();
    assert_eq!(log.status(), Status::Failed);
    log
}

pub fn fails(log: &mut Log, class: Class) {
    log.works(3);
    let database = &mut log.node(3).database;
    *database = healthy(new());
    database.healthy = false;
    let failed = Answer::Failed {
        step: Step::Verifying,
        class,
        detail: "it answered 503".to_owned(),
    };
    log.answer(3, failed, true).unwrap();
}

/// Inserts a trusted repository directly, as if it had been added before the plan.
pub fn trusted(log: &mut Log) -> Repository {
    let repository = Repository {
        url: format!("{ALLOWED}releases"),
        product: "aegis-server".to_owned(),
        root: "{}".to_owned(),
        metadata: Metadata::default(),
        window: None,
        cohorts: BTreeSet::new(),
    };
    log.state.repositories.insert(repository.clone());
    repository
}

pub fn revoke(log: &mut Log, version: u64) -> Result<Reply, Refusal> {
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
        revoked: BTreeMap::from([(new().digest, revocation)]),
        offers: Vec::new(),
        advice: BTreeMap::new(),
    };
    log.member_says(1, Command::KeepMetadata(KeepMetadata { metadata }))
}

#[test]
fn a_release_that_never_got_healthy_is_not_tried_again_until_somebody_says_so() {
    let mut log = ended_for(Class::HealthGateFailed);
    let refused = log.order(create());
    assert!(
        matches!(&refused, Err(Refusal::Quarantined { why, .. }) if why.contains("503")),
        "{refused:?}"
    );
    assert_eq!(log.order(lift()), Ok(Reply::Done));
    assert!(log.order(create()).is_ok());
    let again = log.order(lift());
    assert!(matches!(again, Err(Refusal::NotQuarantined { .. })));
    // A version mismatch does not quarantine the release, so the operator can correct the version
    // immediately.
    let mut log = ended_for(Class::VersionMismatch);
    assert!(log.order(create()).is_ok());
}

#[test]
fn what_ran_before_is_never_in_quarantine_for_its_failure() {
    for (before, is_kept) in [(old(), true), (new(), false)] {
        let mut log = Log::rolling(3, Strategy::default());
        log.progress(1).rollback_target = Some(before);
        fails(&mut log, Class::HealthGateFailed);
        log.node(3).database = healthy(old());
        log.lead(log.grant(3, Purpose::Rollback { marked: true }, &[3]));
        log.permit(3, PermitKind::Drain).unwrap();
        log.permit(3, PermitKind::Restart).unwrap();
        let rejoin = Rejoin::Peers;
        log.answer(3, Answer::RolledBack { rejoin }, true).unwrap();
        assert_eq!(log.status(), Status::RolledBack);
        assert_eq!(log.state.quarantine.contains_key(&new().digest), is_kept);
    }
}

#[test]
fn revoked_while_staged_nothing_of_it_reaches_a_node() {
    let mut log = Log::staging(3, Strategy::default());
    trusted(&mut log);
    assert_eq!(revoke(&mut log, 1), Ok(Reply::Done));
    assert_eq!(log.status(), Status::Failed);
    assert!(log.node(2).intent.is_none(), "the host should stop staging");
    assert!(matches!(log.order(create()), Err(Refusal::Revoked { .. })));
    assert!(matches!(log.order(lift()), Err(Refusal::Revoked { .. })));
}

#[test]
fn revoked_while_it_is_rolled_everything_goes_back_and_no_permit_passes() {
    let mut log = Log::rolling(3, Strategy::default());
    trusted(&mut log);
    log.update(2);
    log.lead(log.grant(3, Purpose::Update, &[]));
    log.permit(3, PermitKind::Drain).unwrap();
    revoke(&mut log, 1).unwrap();
    assert_eq!(log.status(), Status::RollingBack);
    let class = log.plan().turn.as_ref().map(|turn| turn.class);
    assert_eq!(class, Some(Class::ReleaseRevoked));
    assert!(log.permit(3, PermitKind::Restart).is_err());
}

#[test]
fn a_plan_that_was_paused_when_its_release_was_revoked_goes_back_when_it_is_resumed() {
    use crate::state_machine::commands::{PausePlan, ResumePlan};
    let mut log = Log::rolling(3, Strategy::default());
    trusted(&mut log);
    log.update(2);
    log.order(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    revoke(&mut log, 1).unwrap();
    assert!(matches!(log.status(), Status::Paused { .. }));
    let (plan, direction) = (PLAN, None);
    log.order(Command::ResumePlan(ResumePlan { plan, direction }))
        .unwrap();
    assert_eq!(log.status(), Status::RollingBack);
}

#[test]
fn a_revocation_stays_whatever_older_metadata_or_a_person_says() {
    let mut log = Log::of(3);
    let missing = revoke(&mut log, 1);
    assert_eq!(missing, Err(Refusal::NoRepository));
    trusted(&mut log);
    let by_hand = Command::QuarantineRelease(QuarantineRelease {
        sha256: new().digest,
        version: "1.1.0".to_owned(),
    });
    assert_eq!(log.order(by_hand.clone()), Ok(Reply::Done));
    assert_eq!(log.order(by_hand.clone()), Ok(Reply::Unchanged));
    revoke(&mut log, 5).unwrap();
    let cause = |log: &Log| log.state.quarantine[&new().digest].cause.clone();
    assert_eq!(cause(&log), Cause::Revoked);
    assert_eq!(log.order(by_hand), Ok(Reply::Unchanged));
    assert_eq!(revoke(&mut log, 4), Ok(Reply::Unchanged));
    let kept = log.state.repositories[&()].metadata.versions;
    assert_eq!((kept.timestamp, cause(&log)), (5, Cause::Revoked));
    assert!(matches!(
        log.order(execute()),
        Err(Refusal::UnknownPlan { .. })
    ));
}

/// The active plan's release was checked against the previous repository, or against none.
#[test]
fn nothing_is_trusted_anew_in_the_middle_of_a_roll_and_the_hours_stay() {
    let mut log = Log::staging(3, Strategy::default());
    let repository = trusted(&mut log);
    let trust = |url: &str| {
        let url = format!("{ALLOWED}{url}");
        let repository = Repository {
            url,
            ..repository.clone()
        };
        Command::TrustRepository(TrustRepository { repository })
    };
    assert_eq!(
        log.order(trust("other")),
        Err(Refusal::PlanLive { plan: PLAN })
    );
    revoke(&mut log, 1).unwrap();
    let window: Option<Window> = "sun 02:00-04:00".parse().ok();
    let schedule = ScheduleRolls {
        window: window.clone(),
        cohorts: BTreeSet::new(),
    };
    log.order(Command::ScheduleRolls(schedule)).unwrap();
    assert_eq!(log.order(trust("other")), Ok(Reply::Done));
    assert_eq!(log.state.repositories[&()].window, window);
    // Trusting a new repository clears the old one's revocations.
    assert!(log.state.quarantine.is_empty());
}
