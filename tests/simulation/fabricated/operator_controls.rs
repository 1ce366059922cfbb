//! Tests that the simulation's invariant checks catch violations of operator controls: holds,
//! maintenance windows, canary nodes, overrides, previews, cache invalidations (I20) and
//! authorization (I23).
//!
//! Most tests fabricate a grant that a control should have blocked. A gate is one of the safety
//! checks that a grant must pass. `CommandHistory` is the checks' own record of what operators have
//! requested.

use aegis_updates_cluster::state_machine::commands::{
    ChangeSettings, Command, ExecutePlan, HoldRolls, InvalidateCache, OverrideGate, Tick,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::strategy::Order;
use aegis_updates_testbed::simulation::invariants::command_history::{
    CommandHistory, TokenHistory,
};
use aegis_updates_testbed::simulation::invariants::{
    authorization, cache_freshness, canary_nodes, holds, overrides, previews, windows,
};
use aegis_updates_testbed::simulation::oracle::Step;

use super::{evidence, grant, name, run_check, world};

const PLAN: PlanId = PlanId(1);
type Rule = fn(&Step<'_>, &CommandHistory) -> Result<(), String>;

/// Returns a state whose plan is staged on every node, a grant for n2, and an empty command
/// history.
fn staged_state_and_grant() -> (State, Command, CommandHistory) {
    let world = world();
    let grant = grant(&world, 2, evidence([true; 3], 0));
    (world.oracle.state, grant, CommandHistory::default())
}

fn plan(state: &mut State) -> &mut Plan {
    state.plans.get_mut(&PLAN).unwrap()
}

fn passes(rule: Rule, command: &Command, state: &State, history: &CommandHistory) -> bool {
    run_check(|step| rule(step, history), command, state, state, &[]).is_ok()
}

#[test]
fn catches_grant_during_hold_and_lost_hold() {
    let (state, grant, mut history) = staged_state_and_grant();
    // The hold is in the history but not in the state, so both checks pass only if it has expired.
    for (remaining_ms, has_expired) in [(0, true), (1, false)] {
        let until_ms = state.head.clock.wall_ms + remaining_ms;
        history.holds.insert("hanna".to_owned(), until_ms);
        assert_eq!(passes(holds::check, &grant, &state, &history), has_expired);
        let matches_history = passes(holds::check_matches_history, &grant, &state, &history);
        assert_eq!(matches_history, has_expired);
    }
}

#[test]
fn catches_grant_outside_or_late_in_window() {
    let (mut state, grant, mut history) = staged_state_and_grant();
    plan(&mut state).strategy.window = "daily 00:01-00:02".parse().ok();
    // Returns whether the grant passes at each of these times, in seconds since midnight.
    let mut passes_at = |history: &CommandHistory, seconds: [u64; 4]| {
        seconds.map(|second| {
            state.head.clock.wall_ms = second * 1_000;
            passes(windows::check, &grant, &state, history)
        })
    };
    // Each of the three nodes is estimated to take 7.1 seconds. The first grant needs time for all.
    assert_eq!(
        passes_at(&history, [59, 60, 98, 99]),
        [false, true, true, false]
    );
    // A later grant needs time for only one node.
    history.granted.insert(PLAN);
    assert_eq!(
        passes_at(&history, [99, 112, 113, 120]),
        [true, true, false, false]
    );
    // Only an override of the window gate lifts the restriction.
    history.overridden.insert((PLAN, Gate::Snapshot));
    assert_eq!(passes_at(&history, [0, 59, 113, 120]), [false; 4]);
    history.overridden.insert((PLAN, Gate::Window));
    assert_eq!(passes_at(&history, [0, 59, 113, 120]), [true; 4]);
}

#[test]
fn catches_grant_past_canary_without_resume() {
    let (mut state, grant, mut history) = staged_state_and_grant();
    plan(&mut state).strategy.canary = 1;
    assert!(passes(canary_nodes::check, &grant, &state, &history));
    // Once the canary has started, no other node gets a grant until an operator resumes the plan.
    for status in [Status::Updating { step: None }, Status::Updated] {
        let canary = plan(&mut state).nodes.get_mut(&name(3)).unwrap();
        (canary.status, canary.permitted) = (status, true);
        assert!(!passes(canary_nodes::check, &grant, &state, &history));
    }
    history.canaries_confirmed.insert(PLAN);
    assert!(passes(canary_nodes::check, &grant, &state, &history));
}

#[test]
fn catches_wrong_override_and_zone_order() {
    let (mut state, grant, mut history) = staged_state_and_grant();
    let command = |gate| {
        Command::OverrideGate(OverrideGate {
            plan: PLAN,
            gate,
            withdrawn: false,
        })
    };
    let rule = overrides::check_matches_history;
    // The slot gate, which limits the number of nodes that are down, cannot be overridden.
    assert!(!passes(rule, &command(Gate::Slot), &state, &history));
    history.overridden.insert((PLAN, Gate::Window));
    plan(&mut state).overridden.insert(Gate::Window);
    assert!(passes(rule, &command(Gate::Window), &state, &history));
    // The plan must not have an override that was never requested.
    plan(&mut state).overridden.insert(Gate::Outsiders);
    assert!(!passes(rule, &command(Gate::Window), &state, &history));
    // A node in the last zone must wait for the earlier zones, unless that gate is overridden.
    plan(&mut state).strategy.order = Order::Zone;
    state.nodes.get_mut(&name(2)).unwrap().zone = Some("last".to_owned());
    assert!(!passes(
        overrides::check_zone_order,
        &grant,
        &state,
        &history
    ));
    history.overridden.insert((PLAN, Gate::PreviousWave));
    assert!(passes(
        overrides::check_zone_order,
        &grant,
        &state,
        &history
    ));
}

#[test]
fn catches_execution_with_outdated_preview() {
    let (mut state, _, mut history) = staged_state_and_grant();
    let basis = Digest::of(b"as it was");
    let captured = previews::capture_basis(&state, PLAN);
    history.previews.insert(basis, captured);
    let execute = Command::ExecutePlan(ExecutePlan {
        plan: PLAN,
        revision: None,
        preview_digest: Some(basis),
    });
    let (id, revision) = (PLAN, 1);
    let results = [
        Ok(Reply::Plan { id, revision }),
        Err(Refusal::PreviewOutdated),
    ];
    // Returns whether the check allows each result: the plan starting, and its rejection as
    // outdated.
    let allowed_results = |state: &State| {
        results.each_ref().map(|result| {
            let check = |step: &Step<'_>| previews::check(&Step { result, ..*step }, &history);
            run_check(check, &execute, state, state, &[]).is_ok()
        })
    };
    assert_eq!(allowed_results(&state), [true, false]);
    state.nodes.get_mut(&name(2)).unwrap().database.digest = Some(Digest::of(b"other"));
    assert_eq!(allowed_results(&state), [false, true]);
}

#[test]
fn i20_catches_stale_value_and_skipped_barrier() {
    let mut history = CommandHistory::default();
    let (keys, epoch) = (vec!["row".to_owned()], 5);
    let command = InvalidateCache { keys, epoch };
    // Log entry 10 invalidates the values of `row` from before cache epoch 5.
    history.invalidations.insert(10, command);
    // Returns whether a member that has applied up to `applied` may serve a value from `epoch`.
    let may_serve = |applied, key, epoch| {
        cache_freshness::check_served_value(&history, applied, key, epoch).is_ok()
    };
    assert!(!may_serve(10, "row", 4));
    assert!(may_serve(10, "row", 5) && may_serve(9, "row", 4) && may_serve(10, "other", 4));
    // The barrier waits up to 10 s for members to apply the invalidations up to index
    // `requested_at`.
    let may_stop_waiting = |requested_at, waited_ms, applied| {
        cache_freshness::check_barrier(&history, requested_at, waited_ms, &[(name(3), applied)])
            .is_ok()
    };
    assert!(!may_stop_waiting(10, 10_000, 9));
    assert!(
        may_stop_waiting(10, 0, 10) && may_stop_waiting(9, 0, 9) && may_stop_waiting(10, 10_001, 9)
    );
}

#[test]
fn i23_catches_unauthorized_command_and_leaked_secret() {
    let (state, _, mut history) = staged_state_and_grant();
    // Olga is an administrator who has been replaced.
    let holder = TokenHistory {
        is_ousted: true,
        ..TokenHistory::default()
    };
    history.tokens.insert("olga".to_owned(), holder);
    let passes = |actor: &Principal, command: &Command, result, after: &State| {
        let result = &result;
        let check = |step: &Step<'_>| {
            authorization::check(
                &Step {
                    actor,
                    result,
                    ..*step
                },
                &history,
            )
        };
        run_check(check, command, &state, after, &[]).is_ok()
    };
    let token = |id: &str| Principal::Token {
        id: id.to_owned(),
        role: Role::Admin,
    };
    let member = |number| Principal::Member {
        member: MemberId(number),
    };
    let may_accept = |actor, command: &Command| passes(&actor, command, Ok(Reply::Done), &state);
    // Only the leader (member 1) may propose a tick, and Olga's token is no longer valid.
    let (tick, hold) = (Tick::after(0).into(), HoldRolls { ttl_ms: 1 }.into());
    assert!(may_accept(member(1), &tick) && may_accept(token("nina"), &hold));
    assert!(!may_accept(member(2), &tick) && !may_accept(token("nina"), &tick));
    assert!(!may_accept(token("olga"), &hold));
    // A rejected command may advance the clock, but must change nothing else.
    let mut changed = state.clone();
    let rejection_passes =
        |after: &State| passes(&member(2), &tick, Err(Refusal::NotTheLeader), after);
    changed.head.clock.run_ms += 1;
    assert!(rejection_passes(&changed));
    plan(&mut changed).revision += 1;
    assert!(!rejection_passes(&changed));
    // A secret from a command must not appear in a plan's text.
    let settings = Command::ChangeSettings(ChangeSettings {
        release_source: Some(authorization::SECRET.to_owned()),
        ..ChangeSettings::default()
    });
    let leaks = |after: &State| !passes(&token("nina"), &settings, Ok(Reply::Done), after);
    assert!(!leaks(&changed));
    plan(&mut changed).detail = Some(authorization::SECRET.to_owned());
    assert!(leaks(&changed));
}
