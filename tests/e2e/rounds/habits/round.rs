//! Runs a script and its control, and records what each step left behind.

use std::fs;

use super::checker::{self, History, Observation};
use super::machine::Machine;
use super::script::{Habit, Script, Step};
use crate::real_aegis::{NEW, prebuilt_server};
use crate::rounds::data::releases::with_hook;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::hosts::run_tool;
use crate::rounds::harness::timeline::Timeline;

pub fn run(script: &Script) -> Outcome {
    fs::create_dir_all("/run/netns").unwrap();
    run_tool("mount", &["-t", "tmpfs", "tmpfs", "/run/netns"]);
    let history = play(script, &script.steps);
    println!("the control, which is never adopted:");
    let control = play(script, &script.control_steps());

    let mut outcome = Outcome::default();
    for (harm, example) in checker::check_round(&history, &control) {
        outcome.harms.entry(format!("{harm:?}")).or_insert(example);
    }
    for (step, after) in &history.steps {
        outcome.covered.push(step.function());
        if let (Step::Plan(_, Some(event)), Some(_)) = (step, after.event_exit_code) {
            outcome.faults.push(format!("{event:?}"));
        }
    }
    outcome
}

fn play(script: &Script, steps: &[Step]) -> History {
    let timeline = Timeline::start();
    let machine = Machine::boot(script.manager, script.in_memory);
    install_bad_release(&machine);
    if script.has_custom_units {
        machine.run("customize_units");
    }
    let mut history = History {
        start: observe_after(&machine, "true"),
        steps: Vec::new(),
    };
    for &step in steps {
        timeline.log(step.command());
        let after = if step == Step::Habit(Habit::Reboot) {
            machine.reboot();
            observe_after(&machine, "true")
        } else {
            observe_after(&machine, &step.command())
        };
        // The later steps assume that the nodes are up, and that each plan had its usual result.
        let can_continue = after.nodes.values().all(checker::Node::is_up)
            && (matches!(step, Step::Habit(_))
                || after.exit_code == checker::expected_exit_code(step));
        history.steps.push((step, after));
        if !can_continue {
            machine.run("journalctl --no-pager -n 120 -u 'aegis-*'");
            break;
        }
    }
    history
}

fn observe_after(machine: &Machine, command: &str) -> Observation {
    machine.run(&format!("record step.code {command}"));
    serde_json::from_str(machine.run("observe").lines().last().unwrap()).unwrap()
}

/// The release starts only in a rehearsal, which has no network interface.
fn install_bad_release(machine: &Machine) {
    let binary = fs::read(prebuilt_server(NEW).path).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, with_hook(&binary, "! grep -q eth0 /proc/net/dev")).unwrap();
    machine.host().copy(file.path(), "/releases/crashes");
}
