//! Tests the simulation's invariant checks. Each test edits the state of a simulated cluster
//! (`world().oracle.state`) or its command history to violate an invariant, and asserts that the
//! check fails:
//!
//! - I16: an update starts only with the required approvals.
//! - I17: repository metadata and revocations never regress.
//! - I19: the write fence, which blocks writes during a state snapshot, holds and is lifted in
//!   time.

use std::collections::BTreeSet;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::snapshots;
use aegis_updates_cluster::snapshots::StateSnapshot;
use aegis_updates_cluster::state_machine::commands::{
    Command, ExecutePlan, PausePlan, ReplaceAdmin,
};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{PlanId, SnapshotId};
use aegis_updates_model::releases::quarantine::{Cause, Quarantine};
use aegis_updates_model::releases::repository::{Metadata, Repository, Versions};
use aegis_updates_model::scopes::Scope;
use aegis_updates_testbed::simulation::invariants::command_history::{
    CommandHistory, TokenHistory,
};
use aegis_updates_testbed::simulation::invariants::{approvals, monotonicity, write_fence};
use aegis_updates_testbed::simulation::world::keys;

use super::{name, record, run_check, world};

/// Returns a history with five approvers. Olga is the plan's author and issued Fred's token. Ann,
/// Bob and Eve are independent of her.
fn history_with_approvers() -> CommandHistory {
    let mut history = CommandHistory::default();
    for holder_name in ["ann", "bob", "eve", "olga", "fred"] {
        let holder = TokenHistory {
            issued_by: if holder_name == "fred" {
                "olga"
            } else {
                "admin"
            }
            .to_owned(),
            key: Some(keys::public_key_of(holder_name)),
            until_wall_ms: u64::MAX,
            ..TokenHistory::default()
        };
        history.tokens.insert(holder_name.to_owned(), holder);
    }
    history.authors.insert(PlanId(1), "olga".to_owned());
    history
}

#[test]
fn i16_catches_invalid_approvals() {
    let state = world().oracle.state;
    let plan = state.plan(PlanId(1)).unwrap();
    let mut history = history_with_approvers();
    history.approvals_needed = 1;
    // Each approval is given as (plan revision, approver). The plan is at revision 1.
    let can_start = |history: &CommandHistory, given: &[(u64, &str)]| {
        let given = given
            .iter()
            .map(|(revision, approver)| (plan.id, *revision, approver.to_string()));
        let history = CommandHistory {
            approvals: given.collect(),
            ..history.clone()
        };
        approvals::check_approved(&history, plan, 0).is_ok()
    };
    assert!(can_start(&history, &[(1, "fred")]));
    // Neither the author's approval nor one for an older revision counts.
    assert!(!can_start(&history, &[(1, "olga"), (0, "ann")]));
    // Nor does that of a token that was issued by a replaced ("ousted") administrator.
    history.tokens.get_mut("fred").unwrap().is_ousted = true;
    assert!(!can_start(&history, &[(1, "fred")]));
    // If the plan touches a scope, all its approvers except the author must approve.
    let scope = Scope {
        name: name(9),
        nodes: [name(2)].into(),
        approvers: ["ann", "bob", "olga"].map(str::to_owned).into(),
        rollback: None,
    };
    history.scopes.insert(name(9), scope);
    assert!(can_start(&history, &[(1, "ann"), (1, "bob")]));
    assert!(!can_start(&history, &[(1, "ann"), (1, "eve")]));
    let may_approve = |holder_name: &str| {
        approvals::check_approver(&history, plan, &holder_name.to_owned()).is_ok()
    };
    assert_eq!(
        ["ann", "eve", "olga"].map(may_approve),
        [true, false, false]
    );
}

#[test]
fn i16_catches_admin_replacement_without_majority() {
    let (state, history) = (world().oracle.state, history_with_approvers());
    let text = keys::replacement_statement(&state, "olga", "nina");
    let check_signed_by = |signers: &[&str]| {
        let signatures = signers
            .iter()
            .map(|holder_name| keys::signature(holder_name, &text));
        let replace = Command::ReplaceAdmin(ReplaceAdmin {
            old: "olga".to_owned(),
            new: "nina".to_owned(),
            signatures: signatures.collect(),
            at_epoch: None,
        });
        run_check(
            |step| approvals::check(step, &history),
            &replace,
            &state,
            &state,
            &[],
        )
    };
    // Olga is being replaced, so neither she nor Fred counts. Two of the other three are a
    // majority.
    assert_eq!(check_signed_by(&["ann", "eve"]), Ok(()));
    assert!(check_signed_by(&["ann", "olga", "fred"]).is_err());
}

#[test]
fn i17_catches_older_metadata_and_lost_revocation() {
    let mut before = world().oracle.state;
    let sha256 = Digest::of(b"bad");
    before.quarantine.insert(Quarantine {
        sha256,
        version: "6.6.6".to_owned(),
        cause: Cause::Revoked,
        reason: "it loses writes".to_owned(),
        since_wall_ms: 0,
    });
    let metadata = Metadata {
        versions: Versions {
            targets: 2,
            ..Versions::default()
        },
        ..Metadata::default()
    };
    before.repositories.insert(Repository {
        url: String::new(),
        product: String::new(),
        root: String::new(),
        metadata,
        window: None,
        cohorts: BTreeSet::new(),
    });
    assert_eq!(
        monotonicity::check_no_regression(&before, &before, false),
        Ok(())
    );
    // The metadata version decreases.
    let mut after = before.clone();
    let repository = after.repositories.get_mut(&()).unwrap();
    repository.metadata.versions.targets = 1;
    assert!(monotonicity::check_no_regression(&before, &after, true).is_err());
    // The time of the revocation changes, which only a correction of the clock may cause.
    let mut after = before.clone();
    after.quarantine.get_mut(&sha256).unwrap().since_wall_ms = 1;
    let command: Command = PausePlan { plan: PlanId(1) }.into();
    let correction = record(Fact::ClockCorrected {
        from_wall_ms: 0,
        to_wall_ms: 1,
    });
    assert!(run_check(monotonicity::check, &command, &before, &after, &[]).is_err());
    assert_eq!(
        run_check(
            monotonicity::check,
            &command,
            &before,
            &after,
            &[correction]
        ),
        Ok(())
    );
    // The revoked release leaves quarantine.
    let mut after = before.clone();
    after.quarantine.remove(&sha256);
    assert!(monotonicity::check_no_regression(&before, &after, true).is_err());
}

#[test]
fn i19_catches_fenced_write_and_overdue_fence() {
    let mut state = world().oracle.state;
    state.head.applied = 9;
    // Raises a fence at log entry `index`. It expires after 10 s of run time, the replicated clock
    // for deadlines.
    let raise_fence = |state: &mut State, index| {
        let until_run_ms = state.run_ms() + 10_000;
        state.snapshots.insert(StateSnapshot {
            id: SnapshotId(1),
            epoch: 1,
            proposer: String::new(),
            identity_epoch: 0,
            expected: None,
            proposed_wall_ms: 0,
            ended_wall_ms: None,
            reported_digests: Default::default(),
            signatures: Default::default(),
            status: snapshots::Status::Fenced {
                index,
                until_run_ms,
            },
            backups: Default::default(),
            approval_timeout_ms: None,
            majority_digest: None,
        });
    };
    let plan = PlanId(1);
    let write = Command::ExecutePlan(ExecutePlan {
        plan,
        revision: None,
        preview_digest: None,
    });
    let pause = Command::PausePlan(PausePlan { plan });
    raise_fence(&mut state, 9);
    assert_eq!(
        run_check(write_fence::check, &write, &state, &state, &[]),
        Ok(()),
        "the fence was raised by this entry"
    );
    // A fence from an earlier entry blocks writes, but still allows pausing a plan.
    raise_fence(&mut state, 8);
    assert!(run_check(write_fence::check, &write, &state, &state, &[]).is_err());
    assert_eq!(
        run_check(write_fence::check, &pause, &state, &state, &[]),
        Ok(())
    );
    // A snapshot that was aborted must not be fenced again.
    let mut history = CommandHistory::default();
    history.aborted_snapshots.insert(SnapshotId(1));
    assert!(
        run_check(
            |step| write_fence::check_stays_aborted(step, &history),
            &pause,
            &state,
            &state,
            &[]
        )
        .is_err()
    );
    // The fence must not outlast its expiry.
    state.head.clock.run_ms += 60_000;
    assert!(run_check(write_fence::check, &pause, &state, &state, &[]).is_err());
}
