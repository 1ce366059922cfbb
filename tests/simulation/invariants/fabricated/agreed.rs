//! Bad records of what several people or members agree on: approvals, releases, snapshots.

use std::collections::BTreeSet;

use aegis_updates::base::digest::Digest;
use aegis_updates::base::ids::{PlanId, SnapshotId};
use aegis_updates::machine::commands::{Command, ExecutePlan, PausePlan};
use aegis_updates::machine::state::State;
use aegis_updates::plans::approval::Approval;
use aegis_updates::releases::quarantine::{Cause, Quarantine};
use aegis_updates::releases::repository::{Metadata, Repository, Versions};
use aegis_updates::snapshots::{self, Snapshot};

use super::{judged, world};
use crate::invariants::{i16, i17, i19};

#[test]
fn i16_a_plan_that_begins_with_its_makers_own_approval() {
    let mut state = world().oracle.state;
    let judge = |state: &State| i16::approved(state, state.plan(PlanId(1)).unwrap());
    assert_eq!(judge(&state), Ok(()));
    state.head.cluster.as_mut().unwrap().settings.approvals = 1;
    assert!(judge(&state).is_err());
    let mut token = state.tokens.values().next().unwrap().clone();
    token.expires_wall_ms = u64::MAX;
    token.id = "operator".to_owned();
    state.tokens.insert(token);
    let plan = state.plans.get_mut(&PlanId(1)).unwrap();
    plan.approvals.push(Approval {
        by: "operator".to_owned(),
        key: vec![1].into(),
        revision: plan.revision,
        wall_ms: 0,
    });
    assert!(judge(&state).is_err());
    state.plans.get_mut(&PlanId(1)).unwrap().creator = "token somebody-else".to_owned();
    assert_eq!(judge(&state), Ok(()));
}

#[test]
fn i17_older_metadata_and_a_revocation_that_is_forgotten() {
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
    assert_eq!(i17::followed(&before, &before), Ok(()));
    let mut after = before.clone();
    let known = after.repositories.get_mut(&()).unwrap();
    known.metadata.versions.targets = 1;
    assert!(i17::followed(&before, &after).is_err());
    let mut after = before.clone();
    after.quarantine.remove(&sha256);
    assert!(i17::followed(&before, &after).is_err());
}

#[test]
fn i19_a_write_behind_the_fence_and_a_fence_that_stays_up() {
    let mut state = world().oracle.state;
    state.head.applied = 9;
    let fenced = |state: &mut State, index| {
        let until_run_ms = state.run_ms() + 10_000;
        state.snapshots.insert(Snapshot {
            id: SnapshotId(1),
            epoch: 1,
            proposer: String::new(),
            identity_epoch: 0,
            expected: None,
            proposed_wall_ms: 0,
            ended_wall_ms: None,
            found: Default::default(),
            status: snapshots::Status::Fenced {
                index,
                until_run_ms,
            },
            backups: Default::default(),
        });
    };
    let plan = PlanId(1);
    let write = Command::ExecutePlan(ExecutePlan {
        plan,
        revision: None,
        basis: None,
    });
    let stop = Command::PausePlan(PausePlan { plan });
    fenced(&mut state, 9);
    assert_eq!(
        judged(i19::judge, &write, &state, &state, &[]),
        Ok(()),
        "it went up after that"
    );
    fenced(&mut state, 8);
    assert!(judged(i19::judge, &write, &state, &state, &[]).is_err());
    assert_eq!(judged(i19::judge, &stop, &state, &state, &[]), Ok(()));
    state.head.clock.run_ms += 60_000;
    assert!(judged(i19::judge, &stop, &state, &state, &[]).is_err());
}
