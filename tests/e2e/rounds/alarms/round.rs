//! Runs a script, and checks the nodes and their alarms after each step.

use std::fmt::Debug;

use super::checker::{self, Harm, Observation};
use super::script::{Script, Step, Write};
use crate::host_setups::shutdown;
use crate::real_aegis::one_host::layout::Layout;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::Timeline;

pub fn run(seed: u64) -> Outcome {
    let script = &Script::new(seed);
    let timeline = Timeline::start();
    let machine = boot(script);
    let mut outcome = Outcome::default();
    for (writes, step) in &script.steps {
        timeline.log(format!("{step:?}"));
        send(&machine, writes);
        if script.needs_poll(writes) {
            machine.run("await_poll");
        }
        let after = perform(&machine, *step);
        let harms = checker::check(script.refills_secret, script.in_memory, *step, &after);
        if !harms.is_empty() {
            machine.run("print_journal");
        }
        record(&mut outcome, step.name(), step, harms, &after);
        // The later steps assume that no plan is active.
        if after.exit_code != 0 {
            break;
        }
        machine.run("start_over");
    }
    outcome
}

/// Adds a step's name, harms and alarms to the outcome.
pub fn record(
    outcome: &mut Outcome,
    name: &str,
    step: impl Debug,
    harms: Vec<(Harm, String)>,
    after: &Observation,
) {
    for (harm, example) in harms {
        let example = format!("{step:?}: {example}");
        outcome.harms.entry(format!("{harm:?}")).or_insert(example);
    }
    outcome.faults.push(name.to_owned());
    for node in after.nodes.values() {
        let alarms = node.alarms.iter().map(|model| format!("alarm_{model}"));
        outcome.covered.extend(alarms);
    }
}

fn boot(script: &Script) -> Layout {
    let machine = shutdown::boot_with(script.manager, script.ports.len(), script.in_memory);
    machine.load("alarms.sh");
    if script.refills_secret {
        machine.run("add_refill");
    }
    machine.run("each_node expect_held_records");
    send(&machine, &script.initial_writes);
    machine.run("adopt_nodes");
    if script.needs_poll(&script.initial_writes) {
        machine.run("await_poll");
    }
    machine
}

fn send(machine: &Layout, writes: &[Write]) {
    for write in writes {
        machine.run(&write.command());
    }
}

fn perform(machine: &Layout, step: Step) -> Observation {
    machine.run(&format!("record step.code {}", step.command()));
    if matches!(step, Step::Reboot | Step::RollAndReboot) {
        shutdown::reboot(machine);
    }
    serde_json::from_str(machine.run("observe_alarms").lines().last().unwrap()).unwrap()
}
