//! Tests that the simulation's invariant checks catch invalid permits, grants for removed members,
//! rollbacks to the wrong binary (I10), and downgrades or wrongly rejected rollbacks (I21). Each
//! test fabricates the violation in a copy of a simulated cluster's state.
//!
//! A grant is the leader's decision to disrupt a node. A permit is a short lease that the host then
//! needs to drain or restart. It names a generation and an attempt. The restart permit is the
//! commit point, after which undoing the update takes a rollback instead of a simple revert.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, Command, ExecutePlan, RollBackPlan, Tick,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, PlanId};
use aegis_updates_model::fleet::intent::{Goal, Intent, Permit, PermitKind};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_testbed::simulation::invariants::command_history::CommandHistory;
use aegis_updates_testbed::simulation::invariants::{
    final_status, grant_membership, permits, reversibility,
};
use aegis_updates_testbed::simulation::oracle::{Step, Times};
use aegis_updates_testbed::simulation::world::World;

use super::{LEADER, evidence, grant, name, record, run_check, world};

/// Returns a state in which n2 has an update grant and an open restart permit, and that permit.
fn granted(world: &World) -> (State, Permit) {
    let mut state = world.oracle.state.clone();
    let plan = state.plans.get_mut(&PlanId(1)).unwrap();
    let progress = plan.nodes.get_mut(&name(2)).unwrap();
    progress.status = progress::Status::Updating { step: None };
    let rollback_target = progress.rollback_target.clone().unwrap();
    let target = plan.target_of(&name(2)).unwrap();
    let node = state.nodes.get_mut(&name(2)).unwrap();
    node.intent = Some(Intent {
        generation: node.generation,
        plan: PlanId(1),
        goal: Goal::Update {
            target,
            rollback_target,
            back_up_data: false,
            is_rollback_plan: false,
            irreversible: false,
        },
        deadlines: Default::default(),
        grant: None,
        hard_fork: false,
        hooks: Vec::new(),
        restart: false,
        backup_to_restore: None,
        data_policy: Default::default(),
    });
    node.result = None;
    let permit = Permit {
        generation: node.generation,
        kind: PermitKind::Restart,
        attempt: 7,
    };
    node.open_permits = vec![permit.clone()];
    (state, permit)
}

#[test]
fn catches_unwanted_and_stale_permits() {
    let world = world();
    let (after, permit) = granted(&world);
    let mut before = after.clone();
    before.nodes.get_mut(&name(2)).unwrap().open_permits.clear();
    let check_accepted = |permit: &Permit, before: &State, after: &State| {
        let command = Command::AcceptPermit(AcceptPermit {
            node: name(2),
            permit: permit.clone(),
        });
        run_check(permits::check, &command, before, after, &[])
    };
    assert_eq!(check_accepted(&permit, &before, &after), Ok(()));

    // No permit is valid unless the node is being updated and the plan is moving forward.
    let reason = String::new();
    for status in [
        progress::Status::Skipped { reason },
        progress::Status::Staged,
    ] {
        let mut not_updating = before.clone();
        let plan = not_updating.plans.get_mut(&PlanId(1)).unwrap();
        plan.nodes.get_mut(&name(2)).unwrap().status = status;
        assert!(check_accepted(&permit, &not_updating, &after).is_err());
    }
    let mut rolling_back = before.clone();
    rolling_back.plans.get_mut(&PlanId(1)).unwrap().status = Status::RollingBack;
    assert!(check_accepted(&permit, &rolling_back, &after).is_err());

    // Only the newest attempt of the current generation is valid.
    let newer = Permit {
        attempt: 8,
        ..permit.clone()
    };
    let mut superseded = before.clone();
    superseded.nodes.get_mut(&name(2)).unwrap().open_permits = vec![newer.clone()];
    assert!(
        check_accepted(&permit, &superseded, &after).is_err(),
        "an older attempt"
    );
    let mut two_attempts = after.clone();
    two_attempts
        .nodes
        .get_mut(&name(2))
        .unwrap()
        .open_permits
        .push(newer);
    assert!(
        check_accepted(&permit, &before, &two_attempts).is_err(),
        "two attempts are open"
    );
    let mut next_generation = before.clone();
    let node = next_generation.nodes.get_mut(&name(2)).unwrap();
    node.generation = node.generation.next();
    assert!(
        check_accepted(&permit, &next_generation, &after).is_err(),
        "an older generation"
    );
}

#[test]
fn catches_swap_with_wrong_attempt() {
    let world = world();
    let (state, permit) = granted(&world);
    let check_attempt = |attempt| permits::check_swap(&state, &name(2), permit.generation, attempt);
    assert_eq!(check_attempt(7), Ok(()));
    assert!(check_attempt(8).is_err());
    assert!(check_attempt(6).is_err());
}

#[test]
fn catches_grant_for_removed_or_leaving_member() {
    let world = world();
    let state = &world.oracle.state;
    let check_accepted = |state: &State| {
        let command = grant(&world, 2, evidence([true; 3], 0));
        run_check(grant_membership::check, &command, state, state, &[])
    };
    assert_eq!(check_accepted(state), Ok(()));
    let mut removed = state.clone();
    removed.head.membership.members.remove(&MemberId(2));
    assert!(check_accepted(&removed).is_err());
    // No grant is valid during a membership change (a joint configuration).
    let mut joint = state.clone();
    joint.head.membership.joint = true;
    assert!(check_accepted(&joint).is_err());
    let mut without_node = state.clone();
    without_node.nodes.remove(&name(2));
    assert!(check_accepted(&without_node).is_err());
}

#[test]
fn i10_catches_rollback_to_wrong_binary() {
    let world = world();
    let state = &world.oracle.state;
    let old = Digest::of(b"1.0.0");
    let times = Times {
        rollback_targets: BTreeMap::from([((PlanId(1), name(2)), old)]),
        ..Times::default()
    };
    let check = |after: &State, fact: Fact| {
        final_status::check_state(&Step {
            now_ms: 0,
            appended_ms: 0,
            actor: &LEADER,
            command: &Command::Tick(Tick { previous_ms: 0 }),
            before: None,
            after,
            result: &Ok(Reply::Done),
            facts: &[record(fact)],
            times: &times,
        })
    };
    let rolled_back_fact = || Fact::NodeStatus {
        plan: PlanId(1),
        node: name(2),
        from: "RollingBack".to_owned(),
        to: "RolledBack".to_owned(),
        class: None,
        detail: None,
    };
    let granted_fact = || Fact::Granted {
        plan: PlanId(1),
        node: name(2),
        generation: Generation::default(),
        goal: "rollback".to_owned(),
        leader: MemberId(1),
        first: true,
        evidence: Vec::new(),
        others: None,
    };
    let state_running = |digest: Digest| {
        let mut state = state.clone();
        let node = state.nodes.get_mut(&name(2)).unwrap();
        node.database.digest = Some(digest);
        let target = Binary {
            version: "1.0.0".to_owned(),
            digest,
        };
        node.intent.as_mut().unwrap().goal = Goal::Rollback {
            target,
            is_unhealthy: false,
            must_keep_writes: false,
        };
        state
    };
    for fact in [rolled_back_fact, granted_fact as fn() -> Fact] {
        assert_eq!(check(&state_running(old), fact()), Ok(()));
        assert!(check(&state_running(Digest::of(b"1.1.0")), fact()).is_err());
    }
}

#[test]
fn i21_catches_downgrade_and_unavailable_rollback() {
    let world = world();
    let mut state = world.oracle.state.clone();
    let check = |state: &State, command: &Command, result: &Result<Reply, Refusal>| {
        let step = Step {
            now_ms: 0,
            appended_ms: 0,
            actor: &LEADER,
            command,
            before: None,
            after: state,
            result,
            facts: &[],
            times: &Times::default(),
        };
        reversibility::check(&step, &CommandHistory::default())
    };
    let id = PlanId(1);
    let execute = Command::ExecutePlan(ExecutePlan {
        plan: id,
        revision: None,
        preview_digest: None,
    });
    let started = Ok(Reply::Plan { id, revision: 1 });
    assert_eq!(check(&state, &execute, &started), Ok(()));
    // Starting a plan that downgrades a node needs `allow_downgrade`.
    let original_database = state.nodes[&name(2)].database.clone();
    let newer = &mut state.nodes.get_mut(&name(2)).unwrap().database;
    newer.version = Some("9.0.0".to_owned());
    assert!(check(&state, &execute, &started).is_err());
    let plan = state.plans.get_mut(&id).unwrap();
    plan.strategy.allow_downgrade = true;
    let target = plan.target_of(&name(2)).unwrap();
    assert_eq!(check(&state, &execute, &started), Ok(()));

    // "Nothing to roll back" is correct only if no node runs the plan's binary.
    let roll_back = Command::RollBackPlan(RollBackPlan {
        plan: id,
        nodes: None,
        data: Default::default(),
    });
    let nothing_to_roll_back = Err(Refusal::NothingToRollBack { plan: id });
    let old = original_database.digest.unwrap();
    state.nodes.get_mut(&name(2)).unwrap().database = original_database;
    assert_eq!(check(&state, &roll_back, &nothing_to_roll_back), Ok(()));
    let database = &mut state.nodes.get_mut(&name(2)).unwrap().database;
    database.digest = Some(target.digest);
    assert!(check(&state, &roll_back, &nothing_to_roll_back).is_err());
    // The binary to roll back to must be among those that the host has saved.
    assert_eq!(
        reversibility::check_rollback_target_saved(&BTreeSet::from([old]), old),
        Ok(())
    );
    assert!(
        reversibility::check_rollback_target_saved(&BTreeSet::from([target.digest]), old).is_err()
    );
}

#[test]
fn catches_revert_after_commit_point() {
    let world = world();
    let mut node = world.oracle.state.nodes[&name(2)].clone();
    assert_eq!(permits::check_revert(&node), Ok(()));
    node.open_permits.push(Permit {
        generation: node.generation,
        kind: PermitKind::Restart,
        attempt: 1,
    });
    assert!(permits::check_revert(&node).is_err());
}
