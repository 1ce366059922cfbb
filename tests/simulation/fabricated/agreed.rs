//! Tests that the checks for approvals (I16), repository metadata and revocations (I17) and the
//! write fence (I19) catch fabricated violations.

use std::collections::BTreeSet;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{PlanId, SnapshotId};
use aegis_updates_core::releases::quarantine::{Cause, Quarantine};
use aegis_updates_core::releases::repository::{Metadata, Repository, Versions};
use aegis_updates_core::scopes::Scope;
use aegis_updates_core::snapshots;
use aegis_updates_core::snapshots::Snapshot;
use aegis_updates_core::state_machine::commands::{Command, ExecutePlan, PausePlan, ReplaceAdmin};
use aegis_updates_core::state_machine::state::State;
use aegis_updates_testbed::simulation::invariants::orders::{Holder, Orders};
use aegis_updates_testbed::simulation::invariants::{i16, i17, i19};
use aegis_updates_testbed::simulation::world::keys;

use super::{judged, name, world};

/// Returns a history with five approvers. Olga is the plan's author and issued Fred's token. Ann,
/// Bob and Eve are independent of her.
fn people() -> Orders {
    let mut orders = Orders::default();
    for who in ["ann", "bob", "eve", "olga", "fred"] {
        let holder = Holder {
            made_by: if who == "fred" { "olga" } else { "admin" }.to_owned(),
            key: Some(keys::public(who)),
            until_wall_ms: u64::MAX,
            ..Holder::default()
        };
        orders.tokens.insert(who.to_owned(), holder);
    }
    orders.makers.insert(PlanId(1), "olga".to_owned());
    orders
}

#[test]
fn i16_approvals_by_the_maker_of_another_revision_by_outsiders_or_by_who_is_out() {
    let state = world().oracle.state;
    let plan = state.plan(PlanId(1)).unwrap();
    let mut orders = people();
    orders.approvals_needed = 1;
    let begins = |orders: &Orders, given: &[(u64, &str)]| {
        let given = given.iter().map(|(of, by)| (plan.id, *of, by.to_string()));
        let orders = Orders {
            approvals: given.collect(),
            ..orders.clone()
        };
        i16::approved(&orders, plan, 0).is_ok()
    };
    assert!(begins(&orders, &[(1, "fred")]));
    assert!(!begins(&orders, &[(1, "olga"), (0, "ann")]));
    orders.tokens.get_mut("fred").unwrap().is_out = true;
    assert!(!begins(&orders, &[(1, "fred")]));
    let scope = Scope {
        name: name(9),
        nodes: [name(2)].into(),
        approvers: ["ann", "bob", "olga"].map(str::to_owned).into(),
        rollback: None,
    };
    orders.scopes.insert(name(9), scope);
    assert!(begins(&orders, &[(1, "ann"), (1, "bob")]));
    assert!(!begins(&orders, &[(1, "ann"), (1, "eve")]));
    let may = |who: &str| i16::may_approve(&orders, plan, &who.to_owned()).is_ok();
    assert_eq!(["ann", "eve", "olga"].map(may), [true, false, false]);
}

#[test]
fn i16_an_administrator_who_is_replaced_by_too_few() {
    let (state, orders) = (world().oracle.state, people());
    let text = keys::replacement(&state, "olga", "nina");
    let by = |signers: &[&str]| {
        let signatures = signers.iter().map(|who| keys::signature(who, &text));
        let replace = Command::ReplaceAdmin(ReplaceAdmin {
            old: "olga".to_owned(),
            new: "nina".to_owned(),
            signatures: signatures.collect(),
            at_epoch: None,
        });
        judged(
            |step| i16::judge(step, &orders),
            &replace,
            &state,
            &state,
            &[],
        )
    };
    assert_eq!(by(&["ann", "eve"]), Ok(()));
    assert!(by(&["ann", "olga", "fred"]).is_err());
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
            signatures: Default::default(),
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
        "the fence was raised by this entry"
    );
    fenced(&mut state, 8);
    assert!(judged(i19::judge, &write, &state, &state, &[]).is_err());
    assert_eq!(judged(i19::judge, &stop, &state, &state, &[]), Ok(()));
    let mut orders = Orders::default();
    orders.aborted.insert(SnapshotId(1));
    assert!(
        judged(
            |step| i19::stays_aborted(step, &orders),
            &stop,
            &state,
            &state,
            &[]
        )
        .is_err()
    );
    state.head.clock.run_ms += 60_000;
    assert!(judged(i19::judge, &stop, &state, &state, &[]).is_err());
}
