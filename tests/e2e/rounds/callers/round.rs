//! Runs a script. After each step, it checks the nodes and searches for the marks.

use super::checker::{self, After, Harm};
use super::marks;
use super::script::{Caller, FIRST, SECOND, Script, SetUp, Step};
use crate::host_setups::shutdown;
use crate::real_aegis::NEW;
use crate::rounds::alarms::cluster::hosts::Hosts;
use crate::rounds::alarms::cluster::round::observe;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::Timeline;

struct Round {
    script: Script,
    hosts: Hosts,
    outcome: Outcome,
}

pub fn run(seed: u64) -> Outcome {
    let timeline = Timeline::start();
    let mut round = Round::boot(Script::new(seed));
    round.form_cluster();
    for step in round.script.steps.clone() {
        timeline.log(format!("{step:?}"));
        round.perform(step);
        timeline.log("observing".to_owned());
        // The later steps assume that this one has done its work.
        if !round.check(step) {
            round.hosts.run("print_journal");
            break;
        }
    }
    round.check_search();
    round.outcome
}

impl Round {
    /// Starts the databases, and writes the marked records and secrets.
    fn boot(script: Script) -> Self {
        let hosts = Hosts::install(2, script.manager);
        // A crash would lose the secret too, which pauses the plan instead of letting it complete.
        let crashes = script.steps.contains(&Step::RollWithCrash);
        hosts.each(|machine| {
            machine.load("callers.sh");
            machine.run("prepare_host 2");
            if script.has_users {
                machine.run("add_administrator");
            }
            machine.start_nodes(script.manager, "");
            machine.run("expect_held_records $PORT; put_key $PORT first");
            if !crashes || machine.host.number == usize::from(SECOND) {
                machine.run("put_secret $PORT first");
            }
        });
        let first = hosts.get(FIRST);
        first.run(&format!("echo {:?} > caller; capture_link", script.caller));
        if script.caller == Caller::Terminal {
            first.copy_lab_file("terminal.py");
        }
        if script.caller == Caller::Library {
            let program = std::env::current_exe().unwrap();
            first.host.copy(&program, "/opt/library");
        }
        if script.has_users {
            hosts.run("create_own_orders");
        } else {
            first.run("create_orders");
        }
        hosts.run("expect_orders '[[1]]'");
        Self {
            script,
            hosts,
            outcome: Outcome::default(),
        }
    }

    fn form_cluster(&self) {
        let (first, second) = (self.hosts.get(FIRST), self.hosts.get(SECOND));
        match self.script.set_up {
            SetUp::Guided => {
                first.run("set_up; add_observers");
                let token = first.run("aegis-updates cluster join-token 2> /dev/null");
                second.run(&format!("join_cluster {}", token.trim()));
            }
            SetUp::Plain => {
                self.hosts.run("aegis-updates adopt --yes");
                first.run("init_cluster; add_observers");
                second.host.join(&first.host);
            }
        }
        first.run("within 60 status_has '^OK 2 nodes'");
    }

    fn perform(&mut self, step: Step) {
        self.outcome.faults.push(format!("{step:?}"));
        match step {
            Step::Roll => _ = self.call(&format!("call roll /releases/{NEW} 1")),
            Step::RollWithCrash => {
                self.hosts.run("expect_orders '[[1],[2]]'");
                self.call("roll_with_crash");
            }
            Step::BadRoll(defect) => {
                self.hosts.get(FIRST).add_release("bad", &defect.hook());
                self.call("call roll /releases/bad 1");
            }
            Step::Rollback => _ = self.call("call rollback p-1"),
            Step::DrainAndStop | Step::DrainAndReboot => self.drain(step),
            Step::Reboot => {
                let second = self.hosts.get(SECOND);
                // Without the unit that exports them, the check finds that the secrets are gone.
                second.run("within 20 has_unit $PORT || true");
                shutdown::reboot(second);
            }
        }
    }

    /// Runs a command on the first host, and returns whether its caller was told of a success.
    fn call(&self, command: &str) -> bool {
        let script = format!("record step.code {command}; echo; cat step.code");
        self.hosts.get(FIRST).run(&script).lines().last() == Some("0")
    }

    fn drain(&mut self, step: Step) {
        if !self.call("call drain db2") {
            return;
        }
        // The export exists only during the drain.
        let await_export = "within 20 test -s $STATE/data-checks/carried.json";
        self.hosts.get(SECOND).run(await_export);
        self.report_leaks(step);

        let (first, second) = (self.hosts.get(FIRST), self.hosts.get(SECOND));
        if !self.script.has_users {
            second.run("expect_orders '[[1],[2]]'");
        }
        // Aegis has stopped resending the row after a second.
        let write = "insert_order 2; expect_orders '[[1],[2]]'; sleep 1";
        if step == Step::DrainAndStop {
            second.run("control_database stop");
            first.run(write);
            second.run("control_database start");
        } else {
            shutdown::power_off(second);
            first.run(write);
            second.host.power_on();
        }
        second.run("within 60 all_up; within 60 aegis-updates plan list");
        self.call("call undrain db2");
    }

    /// Returns whether the step did no harm, apart from leaks.
    fn check(&mut self, step: Step) -> bool {
        let first = self.hosts.get(FIRST);
        let observation = observe(&self.hosts, first);
        let versions = self.hosts.run("version_of $PORT");
        let plan_status = first.run("aegis-updates plan list -o json | jq -r '.plans[0].status'");
        let after = After {
            observation,
            versions: Vec::from_iter(versions.iter().map(|it| it.trim().to_owned())),
            plan_status: plan_status.trim().to_owned(),
        };
        let harms = checker::check(step, !self.script.has_users, &after);
        for (harm, example) in &harms {
            self.report(format!("{harm:?}"), format!("{step:?}: {example}"));
        }
        self.report_leaks(step);
        harms.is_empty()
    }

    fn report_leaks(&mut self, step: Step) {
        for ((place, mark), file) in marks::search(&self.hosts) {
            self.report(
                format!("{mark:?}Leak{place:?}"),
                format!("{step:?}: {file}"),
            );
        }
    }

    /// Leaks every mark on purpose, and requires that the search finds it in each place.
    fn check_search(&mut self) {
        self.hosts.get(SECOND).run("leak_marks");
        let found = marks::search(&self.hosts);
        let missed = Vec::from_iter(marks::forbidden().filter(|it| !found.contains_key(it)));
        let harm = format!("{:?}", Harm::ControlFailed);
        if !missed.is_empty() {
            self.report(harm.clone(), format!("the search misses {missed:?}"));
        }
        let notifications = self.hosts.get(FIRST).run("cat $NOTIFICATIONS");
        if !notifications.contains("plan_began") {
            self.report(harm, "no notification was searched".to_owned());
        }
    }

    fn report(&mut self, harm: String, example: String) {
        self.outcome.harms.entry(harm).or_insert(example);
    }
}
