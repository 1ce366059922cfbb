//! Tests that the checks catch violations of operator controls: holds, maintenance windows, canary
//! nodes, overrides, previews, cache invalidations and authorization.

use aegis_updates_core::access::principal::{Principal, Role};
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{MemberId, PlanId};
use aegis_updates_core::plans::gates::Gate;
use aegis_updates_core::plans::plan::Plan;
use aegis_updates_core::plans::progress::Status;
use aegis_updates_core::plans::strategy::Order;
use aegis_updates_core::state_machine::commands::{
    ChangeSettings, Command, ExecutePlan, HoldRolls, InvalidateCache, OverrideGate, Tick,
};
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::{Reply, State};
use aegis_updates_testbed::simulation::invariants::orders::{Holder, Orders};
use aegis_updates_testbed::simulation::invariants::{
    canaries, holds, i20, i23, overrides, previews, windows,
};
use aegis_updates_testbed::simulation::oracle::Step;

use super::{evidence, grant, judged, name, world};

const PLAN: PlanId = PlanId(1);
type Rule = fn(&Step<'_>, &Orders) -> Result<(), String>;

/// Returns a state whose plan is staged on every node, a grant for n2, and an empty command
/// history.
fn granted() -> (State, Command, Orders) {
    let world = world();
    let grant = grant(&world, 2, evidence([true; 3], 0));
    (world.oracle.state, grant, Orders::default())
}

fn plan(state: &mut State) -> &mut Plan {
    state.plans.get_mut(&PLAN).unwrap()
}

fn passes(rule: Rule, command: &Command, state: &State, orders: &Orders) -> bool {
    judged(|step| rule(step, orders), command, state, state, &[]).is_ok()
}

#[test]
fn a_grant_during_a_hold_and_a_hold_that_is_forgotten() {
    let (state, grant, mut orders) = granted();
    for (left_ms, is_over) in [(0, true), (1, false)] {
        let until_ms = state.head.clock.wall_ms + left_ms;
        orders.holds.insert("hanna".to_owned(), until_ms);
        assert_eq!(passes(holds::judge, &grant, &state, &orders), is_over);
        let as_told = passes(holds::last_as_told, &grant, &state, &orders);
        assert_eq!(as_told, is_over);
    }
}

#[test]
fn a_grant_outside_its_window_or_too_late_in_it() {
    let (mut state, grant, mut orders) = granted();
    plan(&mut state).strategy.window = "daily 00:01-00:02".parse().ok();
    let mut at = |orders: &Orders, seconds: [u64; 4]| {
        seconds.map(|second| {
            state.head.clock.wall_ms = second * 1_000;
            passes(windows::judge, &grant, &state, orders)
        })
    };
    // Each of the three nodes is estimated to take 7.1 seconds.
    assert_eq!(at(&orders, [59, 60, 98, 99]), [false, true, true, false]);
    orders.begun.insert(PLAN);
    assert_eq!(at(&orders, [99, 112, 113, 120]), [true, true, false, false]);
    orders.overridden.insert((PLAN, Gate::Snapshot));
    assert_eq!(at(&orders, [0, 59, 113, 120]), [false; 4]);
    orders.overridden.insert((PLAN, Gate::Window));
    assert_eq!(at(&orders, [0, 59, 113, 120]), [true; 4]);
}

#[test]
fn a_grant_beside_or_after_the_canary_without_a_word() {
    let (mut state, grant, mut orders) = granted();
    plan(&mut state).strategy.canary = 1;
    assert!(passes(canaries::judge, &grant, &state, &orders));
    for status in [Status::Updating { step: None }, Status::Updated] {
        let first = plan(&mut state).nodes.get_mut(&name(3)).unwrap();
        (first.status, first.permitted) = (status, true);
        assert!(!passes(canaries::judge, &grant, &state, &orders));
    }
    orders.passed.insert(PLAN);
    assert!(passes(canaries::judge, &grant, &state, &orders));
}

#[test]
fn an_override_that_opens_another_gate_and_a_zone_out_of_turn() {
    let (mut state, grant, mut orders) = granted();
    let said = |gate| {
        Command::OverrideGate(OverrideGate {
            plan: PLAN,
            gate,
            withdrawn: false,
        })
    };
    let rule = overrides::are_as_told;
    assert!(!passes(rule, &said(Gate::Slot), &state, &orders));
    orders.overridden.insert((PLAN, Gate::Window));
    plan(&mut state).overridden.insert(Gate::Window);
    assert!(passes(rule, &said(Gate::Window), &state, &orders));
    plan(&mut state).overridden.insert(Gate::Outsiders);
    assert!(!passes(rule, &said(Gate::Window), &state, &orders));
    plan(&mut state).strategy.order = Order::Zone;
    state.nodes.get_mut(&name(2)).unwrap().zone = Some("last".to_owned());
    assert!(!passes(overrides::zones_in_turn, &grant, &state, &orders));
    orders.overridden.insert((PLAN, Gate::PreviousWave));
    assert!(passes(overrides::zones_in_turn, &grant, &state, &orders));
}

#[test]
fn a_plan_that_begins_on_an_outdated_preview() {
    let (mut state, _, mut orders) = granted();
    let basis = Digest::of(b"as it was");
    let seen = previews::picture(&state, PLAN);
    orders.previews.insert(basis, seen);
    let execute = Command::ExecutePlan(ExecutePlan {
        plan: PLAN,
        revision: None,
        basis: Some(basis),
    });
    let (id, revision) = (PLAN, 1);
    let results = [
        Ok(Reply::Plan { id, revision }),
        Err(Refusal::PreviewOutdated),
    ];
    let are_right = |state: &State| {
        results.each_ref().map(|result| {
            let judge = |step: &Step<'_>| previews::judge(&Step { result, ..*step }, &orders);
            judged(judge, &execute, state, state, &[]).is_ok()
        })
    };
    assert_eq!(are_right(&state), [true, false]);
    state.nodes.get_mut(&name(2)).unwrap().database.digest = Some(Digest::of(b"other"));
    assert_eq!(are_right(&state), [false, true]);
}

#[test]
fn i20_a_value_below_its_floor_and_a_stop_before_the_others_know() {
    let mut orders = Orders::default();
    let (keys, epoch) = (vec!["row".to_owned()], 5);
    let said = InvalidateCache { keys, epoch };
    orders.invalidations.insert(10, said);
    let served = |applied, key, epoch| i20::served(&orders, applied, key, epoch).is_ok();
    assert!(!served(10, "row", 4));
    assert!(served(10, "row", 5) && served(9, "row", 4) && served(10, "other", 4));
    let may_stop = |asked_at, waited_ms, applied| {
        i20::barrier(&orders, asked_at, waited_ms, &[(name(3), applied)]).is_ok()
    };
    assert!(!may_stop(10, 10_000, 9));
    assert!(may_stop(10, 0, 10) && may_stop(9, 0, 9) && may_stop(10, 10_001, 9));
}

#[test]
fn i23_a_strangers_word_that_is_obeyed_or_leaves_a_trace_and_a_secret_that_is_told() {
    let (state, _, mut orders) = granted();
    let holder = Holder {
        is_out: true,
        ..Holder::default()
    };
    orders.tokens.insert("olga".to_owned(), holder);
    let passes = |actor: &Principal, command: &Command, result, after: &State| {
        let result = &result;
        let judge = |step: &Step<'_>| {
            i23::judge(
                &Step {
                    actor,
                    result,
                    ..*step
                },
                &orders,
            )
        };
        judged(judge, command, &state, after, &[]).is_ok()
    };
    let token = |id: &str| Principal::Token {
        id: id.to_owned(),
        role: Role::Admin,
    };
    let member = |number| Principal::Member {
        member: MemberId(number),
    };
    let obeyed = |actor, command: &Command| passes(&actor, command, Ok(Reply::Done), &state);
    let (tick, hold) = (Tick::after(0).into(), HoldRolls { ttl_ms: 1 }.into());
    assert!(obeyed(member(1), &tick) && obeyed(token("nina"), &hold));
    assert!(!obeyed(member(2), &tick) && !obeyed(token("nina"), &tick));
    assert!(!obeyed(token("olga"), &hold));
    let mut changed = state.clone();
    let refused = |after: &State| passes(&member(2), &tick, Err(Refusal::NotTheLeader), after);
    changed.head.clock.run_ms += 1;
    assert!(refused(&changed));
    plan(&mut changed).revision += 1;
    assert!(!refused(&changed));
    let settings = Command::ChangeSettings(ChangeSettings {
        release_source: Some(i23::SECRET.to_owned()),
        ..ChangeSettings::default()
    });
    let kept = |after: &State| !passes(&token("nina"), &settings, Ok(Reply::Done), after);
    assert!(!kept(&changed));
    plan(&mut changed).detail = Some(i23::SECRET.to_owned());
    assert!(kept(&changed));
}
