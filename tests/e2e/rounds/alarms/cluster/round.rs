//! Runs a script, and checks every host's node and its alarms after each step.

use serde::de::DeserializeOwned;

use super::hosts::Hosts;
use super::script::{Event, Outage, Script, Step};
use crate::host_setups::shutdown;
use crate::real_aegis::one_host::layout::Layout;
use crate::rounds::alarms::checker::{self, Observation};
use crate::rounds::alarms::round::record;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::Timeline;

pub fn run(seed: u64) -> Outcome {
    let script = Script::new(seed);
    let timeline = Timeline::start();
    let hosts = Hosts::form(script.manager, &script.hosts);
    let mut outcome = Outcome::default();
    for step in script.steps {
        timeline.log(format!("{step:?}"));
        let operator = hosts.peer_of(step.host());
        if step.is_monitored() {
            operator.run(&format!("start_monitor {}", step.host()));
        }
        perform(&hosts, operator, step);
        timeline.log("observing".to_owned());
        let after = observe(&hosts, operator);
        let harms = checker::check_cluster(step, &after);
        if !harms.is_empty() {
            hosts.run("print_journal");
        }
        record(&mut outcome, &step.name(), step, harms, &after);
        if after.exit_code != 0 {
            break;
        }
        if step.is_monitored() {
            operator.run("stop_monitor");
        }
        operator.run("within 30 clear_alarms");
        hosts.run("expect_held_records $PORT");
    }
    outcome
}

fn perform(hosts: &Hosts, operator: &Layout, step: Step) {
    let victim = hosts.get(step.host());
    match step {
        Step::OutageInPlan(plan, outage, statement) => {
            if let Some(statement) = statement {
                hosts.run(&format!("expect_orders {}", statement.rows()));
            }
            operator.run(&format!("reach_first_soak {}", plan.command()));
            stop(victim, outage, "kill_first_process");
            if let Some(statement) = statement {
                write_during_outage(operator, statement.command());
            }
            start(victim, outage);
            operator.run("record step.code follow_plan");
        }
        Step::RebootAfterPlan(plan, _) => {
            let plan = plan.command();
            operator.run(&format!("record step.code run_plan {plan} --soak 1s"));
            shutdown::reboot(victim);
        }
        Step::Outage(outage, writes) => {
            if writes.row {
                hosts.run("expect_event");
            }
            if writes.secret {
                victim.run("put_secret $PORT second; await_poll");
            }
            stop(victim, outage, "kill_database");
            if writes.row {
                write_during_outage(operator, "insert_event");
            }
            start(victim, outage);
        }
    }
}

fn write_during_outage(peer: &Layout, command: &str) {
    // Aegis has stopped resending the write after a second.
    peer.run(&format!("{command}; sleep 1"));
}

fn stop(machine: &Layout, outage: Outage, kill: &str) {
    match outage.event {
        Event::Kill => drop(machine.run(kill)),
        Event::Reboot => shutdown::power_off(machine),
        Event::PowerCut => machine.host.cut_power(),
        Event::CutEmptiesVault => {
            machine.run("freeze_and_empty_vault");
            machine.host.cut_power();
        }
    }
}

fn start(machine: &Layout, outage: Outage) {
    if outage.event != Event::Kill {
        machine.host.power_on();
    }
    machine.run("within 60 all_up");
}

/// Returns the nodes by host number, each with the alarms in its own host's `status`.
pub fn observe(hosts: &Hosts, operator: &Layout) -> Observation {
    let (exit_code, dismissed): (_, Vec<(u16, String)>) = parse(&operator.run("describe_step"));
    let outputs = hosts.run("observe_alarms");
    let nodes = outputs
        .iter()
        .flat_map(|output| parse::<Observation>(output).nodes.into_values());
    let mut after = Observation {
        exit_code,
        nodes: (1..).zip(nodes).collect(),
    };
    for (host, model) in dismissed {
        after.nodes.get_mut(&host).unwrap().alarms.insert(model);
    }
    after
}

fn parse<T: DeserializeOwned>(output: &str) -> T {
    serde_json::from_str(output.lines().last().unwrap()).unwrap()
}
