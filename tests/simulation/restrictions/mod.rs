//! Generated histories that check R27: a restriction holds until an operator lifts it by name.
//!
//! `script` draws steps from a seed, and `product` runs them through the real `decide` and `apply`.
//! `model` derives the restrictions in force without the product's rules, and `checker` compares
//! the two after each step.
//!
//! `SEEDS` sets the number of seeds, and `FROM` the first one.

mod checker;
mod checker_tests;
mod history;
mod hosts;
mod model;
mod product;
mod publisher;
mod script;
mod settings;

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_testbed::variables::env_number;
use checker::{Checker, Situation};
use history::RollbackPolicy;
use model::Ban;
use product::Product;
use script::Script;

/// A run with at least this many seeds must also reach every situation.
const SEEDS_DEFAULT: u64 = 300;
const STEPS: usize = 80;

#[test]
fn seeds() {
    let from = env_number("FROM").unwrap_or(1);
    let count = env_number("SEEDS").or_else(|| env_number("SEEDS_USUAL"));
    let count = count.unwrap_or(SEEDS_DEFAULT);
    let mut reached = BTreeMap::<Situation, u64>::new();
    for seed in from..from + count {
        for situation in run(seed) {
            *reached.entry(situation).or_default() += 1;
        }
    }
    for (situation, seeds) in &reached {
        println!("{seeds:>6} {situation:?}");
    }
    println!("{count} seeds passed");
    let mut missed = required_situations();
    missed.retain(|it| !reached.contains_key(it));
    assert!(
        count < SEEDS_DEFAULT || missed.is_empty(),
        "no seed reached {missed:?}"
    );
}

/// Runs one history, and returns the situations that it reached. Panics at the first violation.
pub fn run(seed: u64) -> BTreeSet<Situation> {
    let mut script = Script::new(seed);
    let mut product = Product::new();
    let mut checker = Checker::default();
    let mut history = Vec::new();
    for _ in 0..STEPS {
        let step = script.next(&checker.model);
        let outcome = product.run(&step);
        let result = checker.check(&step, &outcome);
        history.push((step, outcome));
        if let Err(violation) = result {
            for (step, outcome) in &history {
                println!("{step:?}");
                outcome
                    .refusal
                    .iter()
                    .for_each(|it| println!("  refused: {it}"));
                outcome
                    .started
                    .iter()
                    .for_each(|it| println!("  started: {it:?}"));
                outcome
                    .lifted
                    .iter()
                    .for_each(|it| println!("  lifted: {it:?}"));
            }
            panic!(
                "seed {seed}: R27: {violation:?}\n\
                 again: cargo xtask simulate --restrictions --seeds 1 --from {seed}"
            );
        }
    }
    checker.reached
}

fn required_situations() -> Vec<Situation> {
    let on_every_roll = [
        Ban::HardFork,
        Ban::FormatChange,
        Ban::Revoked,
        Ban::Superseded,
        Ban::Quarantined,
        Ban::Approvals,
        Ban::ScopeApprover,
    ];
    let on_automatic_rolls = [
        Ban::Window,
        Ban::Cohort,
        Ban::NotBefore,
        Ban::Tried,
        Ban::TriedBeforeRestore,
        Ban::NewerTried,
        Ban::UnconfirmedPolicy,
    ];
    let settings = [
        "ScopeApprover",
        "ScopeRollback",
        "Approval",
        "Window",
        "Cohort",
        "Quarantine",
        "UnconfirmedPolicy",
    ];
    let mut required = vec![
        Situation::AutomaticRollbackBanned(Ban::ManualRollback),
        Situation::AutomaticRollbackBanned(Ban::Window),
        Situation::FixAfterHardFork,
        Situation::LiftedByRestore,
        Situation::ManualRoll,
        Situation::ApprovedRoll,
        Situation::HardForkRoll,
        Situation::RollWithPolicy(RollbackPolicy::Automatic),
        Situation::RollWithPolicy(RollbackPolicy::Manual),
        Situation::AutomaticRoll,
        Situation::AutomaticRollBelowNewest,
        Situation::ManualRollback,
        Situation::AutomaticRollback,
    ];
    required.extend(on_every_roll.map(Situation::ManualRollBanned));
    required.extend(on_every_roll.map(Situation::AutomaticRollBanned));
    required.extend(on_automatic_rolls.map(Situation::AutomaticRollBanned));
    required.extend(settings.map(Situation::Lifted));
    required
}
