//! Runs a script and its control, and records what each step left behind.

use super::checker::{self, History, Observation};
use super::script::{Habit, Script, Step};
use crate::real_aegis::one_host::layout::Layout;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::Timeline;

pub fn run(seed: u64) -> Outcome {
    let script = &Script::new(seed);
    let history = play(script, &script.steps);
    let control = || {
        println!("the control, which is never adopted:");
        play(script, &script.control_steps())
    };

    let mut outcome = Outcome::default();
    for (harm, example) in checker::check_round(&history, control) {
        outcome.harms.entry(format!("{harm:?}")).or_insert(example);
    }
    for (step, after) in &history.steps {
        outcome.covered.push(step.function());
        match (step, after.event_exit_code) {
            (Step::Plan(_, Some(event)), Some(_)) => outcome.faults.push(format!("{event:?}")),
            (Step::InSoak(_, habit), Some(_)) => outcome.faults.push(format!("{habit:?}InSoak")),
            _ => {}
        }
        outcome
            .covered
            .extend(after.advice.iter().map(|kind| format!("advised_{kind}")));
    }
    outcome
}

fn play(script: &Script, steps: &[Step]) -> History {
    let timeline = Timeline::start();
    let machine = Layout::boot_with_operator(script.manager, script.in_memory);
    // This release starts only in a rehearsal, which has no network interface.
    machine.add_release("crashes", "! grep -q eth0 /proc/net/dev");
    let changes = script.layout_changes();
    if !changes.is_empty() {
        machine.run(&format!("change_layout {}", changes.join(" ")));
    }
    let mut history = History {
        start: observe_after(&machine, "true"),
        steps: Vec::new(),
    };
    for &step in steps {
        timeline.log(step.command());
        let after = perform(&machine, step);
        // The later steps assume that the nodes are up, and that each plan had its usual result.
        let can_continue = after.nodes.values().all(checker::Node::is_up)
            && (matches!(step, Step::Habit(_) | Step::InSoak(..))
                || after.exit_code == checker::expected_exit_code(step));
        history.steps.push((step, after));
        if !can_continue {
            machine.run("journalctl --no-pager -n 120 -u 'aegis-*'");
            break;
        }
    }
    history
}

/// A script on the host cannot outlive a reboot, so this function splits such steps.
fn perform(machine: &Layout, step: Step) -> Observation {
    match step {
        Step::Habit(Habit::Reboot) => {
            machine.reboot();
            observe_after(machine, "true")
        }
        Step::InSoak(_, Habit::Reboot) => {
            machine.run(&format!("reach_soak {}", step.function()));
            machine.reboot();
            observe_after(machine, "finish_soak_after true")
        }
        _ => observe_after(machine, &step.command()),
    }
}

fn observe_after(machine: &Layout, command: &str) -> Observation {
    machine.run(&format!("record step.code {command}"));
    serde_json::from_str(machine.run("observe").lines().last().unwrap()).unwrap()
}
