//! Tests the status of a scope (a group of nodes): its residency, which is what the nodes run, and
//! its transition, which is the operation in progress.

use std::collections::BTreeSet;

use crate::fleet::observation::{Answer, Database, Notice, Rejoin, Report};
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{CancelPlan, Command, Purpose, RollBackPlan};
use crate::state_machine::standing::Residency::{Coexisting, LegacyOnly, TargetOnly};
use crate::state_machine::standing::Transition::{AwaitingCutover, CuttingOver, Idle, RollingBack};
use crate::state_machine::standing::{PRODUCT, Residency, Standing, Transition};
use crate::state_machine::test_log::{Log, PLAN, execute, healthy, name, new, old, spec};

fn of(log: &Log, nodes: impl IntoIterator<Item = u64>) -> (Residency, Transition) {
    let nodes: BTreeSet<_> = nodes.into_iter().map(name).collect();
    let standing = Standing::of(&log.state, &nodes);
    (standing.residency, standing.transition)
}

fn create(log: &mut Log) {
    let plan = Command::CreatePlan(spec(Strategy::default()));
    log.order(plan).unwrap();
}

#[test]
fn forwards_and_back() {
    let mut log = Log::of(3);
    assert_eq!(of(&log, 1..=3), (LegacyOnly, Idle));
    create(&mut log);
    assert_eq!(of(&log, 1..=3), (LegacyOnly, AwaitingCutover));
    log.order(execute()).unwrap();
    assert_eq!(of(&log, 1..=3), (LegacyOnly, CuttingOver));
    let mut log = Log::rolling(3, Strategy::default());
    log.update(2);
    assert_eq!(of(&log, 1..=3), (Coexisting, CuttingOver));
    assert_eq!(
        of(&log, 2..=2),
        (TargetOnly, CuttingOver),
        "of that node alone"
    );
    let back = Command::RollBackPlan(RollBackPlan {
        plan: PLAN,
        nodes: None,
        data: Default::default(),
    });
    log.order(back).unwrap();
    assert_eq!(of(&log, 1..=3), (Coexisting, RollingBack));
    log.lead(log.grant(2, Purpose::Rollback { marked: false }, &[]));
    log.node(2).database = healthy(old());
    log.answer(
        2,
        Answer::RolledBack {
            rejoin: Rejoin::Own,
        },
        true,
    )
    .unwrap();
    assert_eq!(of(&log, 1..=3), (LegacyOnly, Idle));
}

#[test]
fn a_plan_that_waits_says_nothing_while_another_is_rolled() {
    let mut log = Log::rolling(3, Strategy::default());
    log.update(2);
    create(&mut log);
    assert_eq!(of(&log, 1..=3), (Coexisting, CuttingOver));
    log.order(Command::CancelPlan(CancelPlan { plan: PLAN }))
        .unwrap();
    assert_eq!(of(&log, 1..=3), (Coexisting, AwaitingCutover));
}

fn cancel(log: &mut Log) {
    log.order(CancelPlan { plan: PLAN }.into()).unwrap();
}

fn back(log: &mut Log) {
    let (plan, nodes) = (PLAN, None);
    log.order(
        RollBackPlan {
            plan,
            nodes,
            data: Default::default(),
        }
        .into(),
    )
    .unwrap();
}

/// Returns four nodes in the given transition. If the plan has started, `n4` is updated. Its
/// database is down, so it does not affect the residency.
fn under_way(transition: Transition) -> Log {
    let mut log = Log::of(4);
    if transition == AwaitingCutover {
        create(&mut log);
    } else {
        log = Log::rolling(4, Strategy::default());
        log.update(4);
    }
    match transition {
        Idle => cancel(&mut log),
        RollingBack => back(&mut log),
        AwaitingCutover | CuttingOver => {}
    }
    log.node(4).database.digest = None;
    log
}

#[test]
fn every_edge_of_residency_and_transition_is_taken() {
    let mut taken = BTreeSet::new();
    let mut take = |mut log: Log, event, act: &dyn Fn(&mut Log)| {
        let scope = (2..=4).map(name).collect();
        let from = Standing::of(&log.state, &scope).name();
        act(&mut log);
        taken.insert((from, event, Standing::of(&log.state, &scope).name()));
    };
    let with = |transition, second: &Database, third: &Database| {
        let mut log = under_way(transition);
        (log.node(2).database, log.node(3).database) = (second.clone(), third.clone());
        log
    };
    let (was, is, down) = (healthy(old()), healthy(new()), Database::default());
    for (second, third) in [(&was, &was), (&is, &was), (&is, &is)] {
        let at = |transition| with(transition, second, third);
        take(at(AwaitingCutover), "execute", &|log| {
            log.order(execute()).unwrap();
        });
        take(at(AwaitingCutover), "cancelled", &cancel);
        take(at(CuttingOver), "turn", &back);
        take(at(CuttingOver), "end", &cancel);
        take(at(Idle), "roll_back", &back);
        take(at(RollingBack), "end", &|log| {
            log.lead(log.grant(4, Purpose::Rollback { marked: false }, &[]));
            log.node(4).database.installed = Some(old().digest);
            let rejoin = Rejoin::Own;
            log.answer(4, Answer::RolledBack { rejoin }, true).unwrap();
        });
    }
    for transition in [Idle, AwaitingCutover, CuttingOver, RollingBack] {
        for third in [&was, &is, &down] {
            for (from, to) in [(&was, &is), (&is, &was)] {
                take(with(transition, from, third), "report", &|log| {
                    log.node(2).database = to.clone();
                    log.report(2, Report::Noticed(Notice::Changed)).unwrap();
                });
            }
        }
    }
    let drawn = PRODUCT.iter();
    let drawn = drawn.map(|(from, event, to)| (from.to_string(), *event, to.to_string()));
    assert_eq!(taken, drawn.collect());
}
