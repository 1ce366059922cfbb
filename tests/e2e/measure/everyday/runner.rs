//! Runs a command against one cluster, and measures what it costs the CLI and the daemons.

use std::process::Stdio;
use std::time::Duration;

use aegis_updates_testbed::http_client;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::commands::PROBES;
use super::history::{History, MEMBER};
use crate::measure::usage::{CpuMeter, memory_kib, reset_peak_memory};

const TIME_CLI: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/e2e/measure/everyday/time_cli.sh"
);
const CLI_RUNS: u32 = 3;
const HTTP_RUNS: u32 = 12;
const IDLE_TIME: Duration = Duration::from_secs(5);
/// Lets the other members apply a write, and keeps the CLI below the rate limit.
const SETTLE_TIME: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy)]
pub enum Interface {
    Cli,
    Http,
}

/// What one run of a command costs.
pub struct Cost {
    pub cli_us: u64,
    /// The sum for all daemons, without what they use when idle.
    pub daemons_us: u64,
    /// The largest resident size of any daemon.
    pub daemon_kib: u64,
}

/// What does not vary between the runs of a command.
pub struct Sizes {
    pub cli_kib: u64,
    pub result_bytes: u64,
}

pub struct Runner {
    history: History,
    daemons: Vec<u32>,
    /// The share of one core that the idle daemons use together.
    pub idle_rate: f64,
    next_run: u32,
}

impl Runner {
    pub async fn new(history: History) -> Self {
        let hosts = history.cluster.hosts.iter();
        let daemons = Vec::from_iter(hosts.map(|host| host.daemon_pid().unwrap()));
        let began = Instant::now();
        let meter = CpuMeter::start(&daemons);
        sleep(IDLE_TIME).await;
        Self {
            idle_rate: meter.used().div_duration_f64(began.elapsed()),
            history,
            daemons,
            next_run: 1,
        }
    }

    /// Runs the command once, which also warms the daemons' caches.
    pub async fn sizes(&mut self, interface: Interface, command: &str) -> Sizes {
        let command = self.with_next_run(command);
        if let Interface::Http = interface {
            return Sizes {
                cli_kib: 0,
                result_bytes: self.request(&command).await,
            };
        }
        let mut time = self.cli("/usr/bin/time", &["--format=%M"], &command);
        let output = time.output().await.unwrap();
        let succeeded = matches!(output.status.code(), Some(0 | 3));
        assert!(succeeded, "{command}: {output:?}");
        let messages = String::from_utf8(output.stderr).unwrap();
        Sizes {
            cli_kib: messages.lines().last().unwrap().parse().unwrap(),
            result_bytes: (output.stdout.len() + messages.len()) as u64,
        }
    }

    pub async fn cost(&mut self, interface: Interface, command: &str) -> Cost {
        self.daemons.iter().copied().for_each(reset_peak_memory);
        let began = Instant::now();
        let meter = CpuMeter::start(&self.daemons);
        let (runs, cli) = match interface {
            Interface::Cli => (CLI_RUNS, self.time_cli(command).await),
            Interface::Http => {
                for _ in 0..HTTP_RUNS {
                    let command = self.with_next_run(command);
                    self.request(&command).await;
                }
                (HTTP_RUNS, Duration::ZERO)
            }
        };
        sleep(SETTLE_TIME).await;
        let used = meter.used();
        let daemons = used.saturating_sub(began.elapsed().mul_f64(self.idle_rate));
        let peaks = self.daemons.iter().map(|pid| memory_kib(*pid, "VmHWM"));
        Cost {
            cli_us: (cli / runs).as_micros() as u64,
            daemons_us: (daemons / runs).as_micros() as u64,
            daemon_kib: peaks.max().unwrap(),
        }
    }

    fn with_next_run(&mut self, command: &str) -> String {
        self.next_run += 1;
        command.replace("{run}", &(self.next_run - 1).to_string())
    }

    /// Returns the CPU time of `CLI_RUNS` runs.
    async fn time_cli(&mut self, command: &str) -> Duration {
        let [first, count] = [self.next_run, CLI_RUNS].map(|it| it.to_string());
        self.next_run += CLI_RUNS;
        let mut script = self.cli("bash", &[TIME_CLI, &first, &count], command);
        let output = script.env("LC_ALL", "C").output().await.unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        let times = String::from_utf8(output.stdout).unwrap();
        let seconds = times
            .split_whitespace()
            .map(|it| it.parse::<f64>().unwrap());
        Duration::from_secs_f64(seconds.sum())
    }

    /// Returns a command in which `wrapper` runs the CLI.
    fn cli(&self, wrapper: &str, options: &[&str], command: &str) -> Command {
        let cluster = &self.history.cluster;
        let command = command.replace("{plan}", &self.history.newest_plan);
        let socket = cluster.path(MEMBER, "control.sock");
        let mut wrapper = Command::new(wrapper);
        wrapper
            .args(options)
            .arg(&cluster.tools.updater)
            .args(command.split(' '))
            .env("AEGIS_UPDATES_CONTROL_SOCKET", socket)
            .stdin(Stdio::null());
        wrapper
    }

    /// Sends one request, and returns the size of the response.
    async fn request(&self, command: &str) -> u64 {
        let command = command.replace("{plan}", &self.history.newest_plan);
        let mut words = command.split(' ');
        let method = words.next().unwrap();
        let path = words.next().unwrap();
        let body: Option<Value> = words.next().map(|it| it.parse().unwrap());
        let ports = &self.history.cluster.host(MEMBER).unwrap().ports;
        if PROBES.contains(&path) {
            let response = http_client::get(&ports.probes.address(), path, WAIT_TIMEOUT).await;
            let (status, body) = response.unwrap();
            assert!(status.is_success(), "{command}: {status}");
            return body.len() as u64;
        }
        let clients = &self.history.clients;
        let api = &clients[self.next_run as usize % clients.len()];
        let member = &api.members[0];
        let request = api.request_within(member, method, path, body.as_ref(), None, WAIT_TIMEOUT);
        let body = request.await.unwrap().into_success(&command).unwrap();
        body.to_string().len() as u64
    }
}
