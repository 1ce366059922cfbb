//! Tests of the simulation's invariant checks. Each test starts from the committed state of a
//! simulated cluster (`world.oracle.state`). It fabricates a state, a command or a journal fact
//! that violates an invariant, and asserts that the check rejects it. A check that cannot fail
//! would prove nothing.
//!
//! A grant is the leader's decision to disrupt a node. It gives the node a slot, and the host then
//! requests permits (short leases) to drain and restart. This file has the shared helpers, and
//! covers:
//!
//! - I1: a grant needs enough other healthy databases and a free slot.
//! - I2: plans never have more than `max_unavailable` nodes down.
//! - I3: no update is granted while another node is unhealthy or too few voters would remain.
//! - I4: the leader's node gets no grant, and a drain permit is valid only in its grant's term.
//! - I10: a plan's final status is accurate.
//! - I11: plans end, and no healthy node stays drained.
//! - I22: permits need a quorum, and a short outage is not a quorum loss.

mod approvals_and_fences;
mod losses;
mod operator_controls;
mod permits;

use aegis_updates_cluster::advice::wait_reasons::gates;
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::commands::{Command, Grant, Purpose, Tick};
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Evidence, Goal, GrantInfo, Intent, PermitKind};
use aegis_updates_model::fleet::node::Slot;
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_testbed::rules::max_unavailable;
use aegis_updates_testbed::rules::plan_outcome::check_plan_outcome;
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::invariants::{
    convergence, final_status, journal_rules, outage_tolerance, voter_majority,
};
use aegis_updates_testbed::simulation::oracle::{Step, Times};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::ground_truth::GroundTruth;

/// Member 1, which leads when the cluster has just formed.
const LEADER: Principal = Principal::Member {
    member: MemberId(1),
};

/// Returns a three-node cluster with an active plan whose release is staged on every node.
fn world() -> World {
    // Seed 1, without storing the trace.
    let mut world = World::new(1, fixed_config(3), false);
    world.form();
    let staged = world.run_until(60_000, |world| {
        let active_plan = world.oracle.state.active_plan();
        active_plan.is_some_and(|plan| plan.all_staged())
    });
    assert!(staged, "{:?}", world.oracle.violation());
    world
}

fn name(number: usize) -> NodeName {
    format!("n{number}").parse().unwrap()
}

/// Builds the health samples of a grant, for the nodes n1 to n3.
fn evidence(healthy: [bool; 3], age_ms: u64) -> Vec<Evidence> {
    let sample_for = |(number, healthy): (usize, bool)| Evidence {
        node: name(number + 1),
        healthy,
        age_ms,
    };
    healthy.into_iter().enumerate().map(sample_for).collect()
}

/// Returns an update grant in the active plan for the node with this number.
fn grant(world: &World, node: usize, evidence: Vec<Evidence>) -> Command {
    let plan = world.oracle.state.active_plan().unwrap();
    Command::Grant(Grant {
        plan: plan.id,
        revision: plan.revision,
        node: name(node),
        expected_generation: Generation::default(),
        purpose: Purpose::Update,
        evidence,
        others: None,
    })
}

/// Runs `check` on an entry in which the leader's `command` was accepted.
fn run_check(
    check: impl FnOnce(&Step<'_>) -> Result<(), String>,
    command: &Command,
    before: &State,
    after: &State,
    facts: &[Record],
) -> Result<(), String> {
    let times = Times {
        appended_ms: 9_000,
        wall_bound_ms: after.head.clock.wall_ms,
        ..Times::default()
    };
    check(&Step {
        now_ms: 10_000_000,
        appended_ms: 10_000_000,
        actor: &LEADER,
        command,
        before: Some(before),
        after,
        result: &Ok(Reply::Done),
        facts,
        times: &times,
    })
}

/// Wraps a fact in a journal record with placeholder metadata.
fn record(fact: Fact) -> Record {
    Record {
        index: 99,
        ordinal: 0,
        term: 1,
        run_ms: 0,
        wall_ms: 0,
        actor: String::new(),
        reason: None,
        fact,
        stored_fact: None,
        chain: Digest::of(b""),
    }
}

/// Returns the invariant that an update grant for `node` violates in the state `before`, if any.
/// `leader` is the ID of the member that grants it.
fn violation_of_grant(
    before: &State,
    node: usize,
    evidence: Vec<Evidence>,
    leader: u64,
) -> Option<&'static str> {
    let plan = before.active_plan().unwrap().id;
    let first = before.nodes[&name(node)].slot.is_none();
    let fact = Fact::Granted {
        plan,
        node: name(node),
        generation: before.nodes[&name(node)].generation.next(),
        goal: "update".to_owned(),
        leader: MemberId(leader),
        first,
        evidence,
        others: None,
    };
    violation_of_fact(before, fact)
}

/// Returns the invariant that `fact` violates, if any.
fn violation_of_fact(before: &State, fact: Fact) -> Option<&'static str> {
    let facts = [Record {
        term: before.head.term.number,
        ..record(fact)
    }];
    let command = Command::Tick(Tick { previous_ms: 0 });
    violation_of_command(&command, before, &facts)
}

/// Returns the invariant that `command` violates if it writes `facts`, if any.
fn violation_of_command(
    command: &Command,
    before: &State,
    facts: &[Record],
) -> Option<&'static str> {
    let mut violation = None;
    let check = |step: &Step<'_>| {
        violation = journal_rules::check(step).map(|(invariant, _)| invariant);
        Ok(())
    };
    run_check(check, command, before, before, facts).unwrap();
    violation
}

#[test]
fn i1_catches_grant_with_insufficient_or_stale_evidence() {
    let world = world();
    let state = &world.oracle.state;
    let violation_with = |evidence| violation_of_grant(state, 2, evidence, 1);
    // A health sample may be at most 3 s old.
    assert_eq!(violation_with(evidence([true, true, true], 3_000)), None);
    assert_eq!(
        violation_with(evidence([true, true, true], 3_001)),
        Some("I1")
    );
    assert_eq!(violation_with(evidence([false, true, true], 0)), Some("I1"));
    // Enough databases are healthy, but n3 holds the only slot.
    let mut slot_taken = state.clone();
    let slot = Slot {
        plan: PlanId(1),
        was_healthy: true,
        initial_digest: None,
        since_run_ms: 0,
    };
    slot_taken.nodes.get_mut(&name(3)).unwrap().slot = Some(slot);
    slot_taken
        .plans
        .get_mut(&PlanId(1))
        .unwrap()
        .strategy
        .min_available = Some(1);
    assert_eq!(
        violation_of_grant(&slot_taken, 2, evidence([true; 3], 0), 1),
        Some("I1")
    );
}

#[test]
fn i1_catches_unmarked_rollback_with_too_few_healthy_nodes() {
    let world = world();
    let state = &world.oracle.state;
    // The first argument says whether the rollback is granted because the node is unhealthy.
    let violation = |is_unhealthy, healthy| {
        let mut command = grant(&world, 2, evidence(healthy, 0));
        if let Command::Grant(grant) = &mut command {
            grant.purpose = Purpose::Rollback { is_unhealthy };
        }
        let fact = Fact::Granted {
            plan: PlanId(1),
            node: name(2),
            generation: state.nodes[&name(2)].generation.next(),
            goal: "rollback".to_owned(),
            leader: MemberId(1),
            first: true,
            evidence: evidence(healthy, 0),
            others: None,
        };
        violation_of_command(&command, state, &[record(fact)])
    };
    assert_eq!(violation(false, [true, false, true]), None);
    assert_eq!(violation(true, [true, false, false]), None);
    assert_eq!(violation(false, [true, false, false]), Some("I1"));
}

#[test]
fn catches_grant_missing_from_journal() {
    let world = world();
    let command = grant(&world, 2, evidence([true; 3], 0));
    let state = &world.oracle.state;
    assert_eq!(violation_of_command(&command, state, &[]), Some("facts"));
}

#[test]
fn i2_catches_two_nodes_taken_down() {
    let mut world = world();
    // The ground truth tracks what really happens on the hosts, whatever they report.
    let mut truth = GroundTruth::default();
    for number in [1, 2] {
        let id = MemberId(number);
        world.member_mut(id).host.ready = false;
        // The database was healthy, and then its daemon took it out of rotation.
        truth.record_probe(id, true);
        truth.record_readiness(id, &world.members, world.now, true);
        assert_eq!(
            max_unavailable::check_down_count(&truth.peak_down, 1).is_err(),
            number == 2
        );
    }
}

#[test]
fn i2_takes_the_limit_of_a_repair_from_the_request() {
    for is_requested in [false, true] {
        let mut oracle = world().oracle;
        let id = oracle.state.active_plan().unwrap().id;
        let strategy = &mut oracle.state.plans.get_mut(&id).unwrap().strategy;
        strategy.max_unavailable = 2;
        strategy.min_available = Some(0);
        strategy.allow_downtime = true;
        if is_requested {
            oracle.history.strategies.insert(id, strategy.clone());
        }
        let mut truth = GroundTruth::default();
        truth.peak_down.extend([MemberId(1), MemberId(2)]);
        oracle.check_disruption_budget(&mut truth, 1);
        let violated = oracle.violation().map(|it| it.invariant);
        assert_eq!(violated, (!is_requested).then_some("I2"));
    }
}

#[test]
fn i3_catches_unhealthy_peer_and_too_few_voters() {
    let world = world();
    // One other healthy node now satisfies I1, so that I3 is the first invariant to fail.
    let mut state = world.oracle.state.clone();
    state
        .plans
        .get_mut(&PlanId(1))
        .unwrap()
        .strategy
        .min_available = Some(1);
    let violation_with = |evidence| violation_of_grant(&state, 2, evidence, 1);
    assert_eq!(violation_with(evidence([true, true, true], 0)), None);
    assert_eq!(violation_with(evidence([true, true, false], 0)), Some("I3"));
    // A node without a sample counts as unhealthy.
    let mut unknown = evidence([true, true, true], 0);
    unknown.pop();
    assert_eq!(violation_with(unknown), Some("I3"));
    // An unhealthy node that the plan has skipped does not block the grant.
    let mut skipped = state.clone();
    let plan = skipped.plans.get_mut(&PlanId(1)).unwrap();
    let reason = String::new();
    plan.nodes.get_mut(&name(3)).unwrap().status = progress::Status::Skipped { reason };
    assert_eq!(
        violation_of_grant(&skipped, 2, evidence([true, true, false], 0), 1),
        None
    );
    // Two of three voters are a majority, and one is not.
    assert_eq!(voter_majority::check(2, 3), Ok(()));
    assert!(voter_majority::check(1, 3).is_err());
}

#[test]
fn i4_catches_leader_grant_and_permit_from_old_term() {
    let world = world();
    let state = &world.oracle.state;
    let violation_for_node = |node| violation_of_grant(state, node, evidence([true; 3], 0), 1);
    assert_eq!(violation_for_node(2), None);
    assert_eq!(violation_for_node(1), Some("I4"));
    // Checks a drain permit in the current term, for a grant that was made in `term`.
    let permit_in_term = |term| {
        let mut before = state.clone();
        let node = before.nodes.get_mut(&name(2)).unwrap();
        let binary = Binary {
            version: "1.0.0".to_owned(),
            digest: Digest::of(b""),
        };
        let generation = node.generation;
        node.intent = Some(Intent {
            generation,
            plan: PlanId(1),
            goal: Goal::Rollback {
                target: binary,
                is_unhealthy: false,
                must_keep_writes: false,
            },
            deadlines: Default::default(),
            grant: Some(GrantInfo {
                term,
                run_ms: 0,
                was_healthy: true,
            }),
            hard_fork: false,
            hooks: Vec::new(),
            restart: false,
            backup_to_restore: None,
            data_policy: Default::default(),
        });
        let permitted = Fact::Permitted {
            node: name(2),
            generation,
            kind: PermitKind::Drain,
            attempt: 1,
        };
        violation_of_fact(&before, permitted)
    };
    let term = state.head.term.number;
    assert_eq!(permit_in_term(term), None);
    assert_eq!(permit_in_term(term - 1), Some("I4"));
}

#[test]
fn i10_catches_inaccurate_final_status() {
    let world = world();
    let mut state = world.oracle.state.clone();
    let plan = state.plans.get_mut(&PlanId(1)).unwrap();
    plan.status = Status::Completed;
    for node in plan.nodes.values_mut() {
        node.status = progress::Status::Updated;
        node.permitted = true;
    }
    let target = plan.target_of(&name(1)).unwrap();
    let running = |version: &str| Database {
        digest: Some(target.digest),
        installed: None,
        version: Some(version.to_owned()),
        healthy: true,
        drained: false,
    };
    // In a completed plan, every node must report the target version.
    let check = |state: &State| check_plan_outcome(state, state.plan(PlanId(1)).unwrap());
    for node in state.nodes.values_mut() {
        node.database = running(&target.version);
    }
    assert_eq!(check(&state), Ok(()));
    state.nodes.get_mut(&name(2)).unwrap().database = running("0.0.1");
    assert!(check(&state).is_err());
    // The host itself must also have the target binary installed and report its version.
    let check_node = |installed, reported: &str| {
        let running = final_status::HostBinary {
            installed,
            reported_version: Some(reported.to_owned()),
        };
        final_status::check_node(
            state.plan(PlanId(1)).unwrap(),
            "n1",
            &running,
            target.digest,
            &target.version,
        )
    };
    assert_eq!(check_node(Some(target.digest), &target.version), Ok(()));
    assert!(check_node(Some(target.digest), "0.0.1").is_err());
    assert!(check_node(None, &target.version).is_err());
    // A plan is not rolled back while nodes still run its release.
    state.plans.get_mut(&PlanId(1)).unwrap().status = Status::RolledBack;
    assert!(check(&state).is_err());
}

#[test]
fn i11_catches_endless_plan_and_node_left_drained() {
    let mut world = world();
    assert!(
        convergence::describe_unconverged(&world).is_some(),
        "a cluster with an active plan has not converged"
    );
    // After the plan has ended, no healthy node may stay drained.
    let plan = world.oracle.state.plans.get_mut(&PlanId(1)).unwrap();
    plan.status = Status::Completed;
    world.run_until(2_000, |_| false);
    for member in &mut world.members {
        (member.host.ready, member.host.model.drained) = (true, false);
    }
    assert_eq!(
        world
            .members
            .iter()
            .find_map(|member| convergence::describe_out_of_rotation(member, world.now)),
        None
    );
    world.members[2].host.model.drained = true;
    assert!(convergence::describe_out_of_rotation(&world.members[2], world.now).is_some());
    // `true`: every host was available.
    assert!(
        convergence::check_rollback_deadline("rollback_deadline passed; not rolled back: n1", true)
            .is_err()
    );
}

#[test]
fn i22_catches_permit_without_quorum_and_false_loss() {
    // A permit needs a quorum acknowledgement that is at most 1 s old.
    assert_eq!(outage_tolerance::check_quorum_ack_age(1_000), Ok(()));
    assert!(outage_tolerance::check_quorum_ack_age(1_001).is_err());
    let world = world();
    let state = &world.oracle.state;
    let loss_record = record(Fact::QuorumLost {
        plan: PlanId(1),
        cause: "voters had no quorum".to_owned(),
    });
    let command = Command::Tick(Tick { previous_ms: 0 });
    let check_with_previous_entry_at = |appended_ms| {
        let times = Times {
            appended_ms,
            wall_bound_ms: state.head.clock.wall_ms,
            ..Times::default()
        };
        outage_tolerance::check(&Step {
            now_ms: 100_000,
            appended_ms: 100_000,
            actor: &LEADER,
            command: &command,
            before: None,
            after: state,
            result: &Ok(Reply::Done),
            facts: std::slice::from_ref(&loss_record),
            times: &times,
        })
    };
    // The grace period is 6 s. A gap of 20 s since the previous entry is a loss, and 1 s is not.
    assert_eq!(check_with_previous_entry_at(80_000), Ok(()));
    assert!(check_with_previous_entry_at(99_000).is_err());
    // Neither replicated clock may run ahead: run time (used for deadlines) or wall time.
    let mut clock_ahead = state.clone();
    clock_ahead.head.clock.run_ms = u64::MAX;
    assert!(run_check(outage_tolerance::check, &command, state, &clock_ahead, &[]).is_err());
    assert_eq!(outage_tolerance::check_wall_time(5_000, 5_000), Ok(()));
    assert!(outage_tolerance::check_wall_time(5_001, 5_000).is_err());
}

#[test]
fn random_values_depend_only_on_seed() {
    let draw = |seed| {
        let mut random = Random::new(seed);
        [
            random.next(),
            random.between(3, 9),
            u64::from(random.percent(50)),
            random.split().next(),
        ]
    };
    assert_eq!(draw(7), draw(7));
    assert_ne!(draw(7), draw(8));
}

/// During a rollback, a healthy node may wait for a slot, but an unhealthy one must not.
#[test]
fn i11_catches_unhealthy_rollback_waiting_for_slot() {
    let mut world = world();
    let plan = world.oracle.state.plans.get_mut(&PlanId(1)).unwrap();
    plan.status = Status::RollingBack;
    let mut view = world.view(MemberId(1));
    let blocked = [BlockedGate::new(Gate::Slot, "in hand: n1")];
    let waits: Vec<_> = gates(PlanId(1), &name(2), &blocked).collect();
    let state = &world.oracle.state;
    assert_eq!(
        convergence::check_slot_waits(state, &view, &waits),
        Ok(()),
        "n2 is healthy"
    );
    let host = view.hosts.get_mut(&name(2)).unwrap();
    let Liveness::Recent { sample, .. } = &mut host.liveness else {
        panic!("n2 should be reachable");
    };
    let sample = std::sync::Arc::make_mut(sample);
    sample.healthy = false;
    assert!(convergence::check_slot_waits(state, &view, &waits).is_err());
    assert_eq!(convergence::check_slot_waits(state, &view, &[]), Ok(()));
}
