//! Boots hosts with one node each, and forms their cluster.

use std::thread;

use super::script::Settings;
use crate::host_setups::host::Host;
use crate::real_aegis::one_host::layout::{Layout, Manager};

pub struct Hosts(Vec<Layout>);

impl Hosts {
    /// Boots a host for each of the settings.
    pub fn form(manager: Manager, settings: &[Settings]) -> Self {
        let count = settings.len();
        let hosts = Self::install(count, manager);
        hosts.each(|machine| {
            let settings = &settings[machine.host.number - 1];
            start_node(machine, manager, settings, count);
        });
        let first = hosts.get(1);
        first.run("create_orders; create_events; set_up");
        for machine in &hosts.0[1..] {
            let token = first.run("aegis-updates cluster join-token 2> /dev/null");
            machine.run(&format!("join_cluster {}", token.trim()));
        }
        hosts.run("expect_held_records $PORT; remember_process; await_cluster");
        hosts
    }

    /// Boots hosts that have the servers and the shell functions, and starts no database.
    pub fn install(count: usize, manager: Manager) -> Self {
        let hosts = Host::boot_several(count).into_iter();
        let hosts = Self(Vec::from_iter(
            hosts.map(|host| Layout::install(host, manager)),
        ));
        hosts.each(|machine| {
            machine.run("touch single-node; echo 0 > step.code");
            machine.load_operator();
            for file in ["shutdown.sh", "alarms.sh", "alarm_cluster.sh"] {
                machine.load(file);
            }
        });
        hosts
    }

    pub fn get(&self, number: u16) -> &Layout {
        &self.0[usize::from(number) - 1]
    }

    pub fn peer_of(&self, number: u16) -> &Layout {
        &self.0[usize::from(number) % self.0.len()]
    }

    /// Runs a script on all hosts at once, and returns their outputs in order.
    pub fn run(&self, script: &str) -> Vec<String> {
        self.each(|machine| machine.run(script))
    }

    pub fn each<T: Send>(&self, action: impl Fn(&Layout) -> T + Sync) -> Vec<T> {
        thread::scope(|scope| {
            let threads = Vec::from_iter(self.0.iter().map(|it| scope.spawn(|| action(it))));
            Vec::from_iter(threads.into_iter().map(|it| it.join().unwrap()))
        })
    }
}

fn start_node(machine: &Layout, manager: Manager, settings: &Settings, count: usize) {
    if settings.clock_lag_seconds > 0 {
        machine.copy_lab_file("clock.c");
        machine.run(&format!("set_clock_back {}", settings.clock_lag_seconds));
    }
    machine.run(&format!("prepare_host {count}"));
    if settings.binds_nonlocal {
        machine.run("allow_nonlocal_bind");
    }
    if settings.resolves_ipv6 {
        machine.run("add_ipv6_names");
    }
    machine.start_nodes(manager, "");
    machine.run("expect_held_records $PORT; put_key $PORT first");
    if settings.has_secret {
        machine.run("put_secret $PORT first");
    }
}
