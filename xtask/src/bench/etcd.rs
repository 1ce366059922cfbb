//! A local three-member etcd cluster with default settings, the baseline for idle cost and
//! write throughput.

use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::shell::{Failure, capture_stdout, error_at, succeeds};

const MEMBERS: usize = 3;
/// `USER_HZ`, the unit of CPU time in `/proc/PID/stat`.
const TICKS_PER_S: f64 = 100.0;
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running cluster. Dropping it kills the members and deletes their data.
pub struct Etcd {
    directory: PathBuf,
    members: Vec<Member>,
}

struct Member {
    name: String,
    client_address: String,
    peer_address: String,
    process: Option<Child>,
}

impl Etcd {
    pub fn start() -> Result<Self, Failure> {
        let new_member = |number| {
            Ok(Member {
                name: format!("e{number}"),
                client_address: free_address()?,
                peer_address: free_address()?,
                process: None,
            })
        };
        let mut etcd = Self {
            members: (1..=MEMBERS)
                .map(new_member)
                .collect::<Result<_, Failure>>()?,
            directory: std::env::temp_dir().join(format!("bench-etcd-{}", std::process::id())),
        };
        for index in 0..MEMBERS {
            etcd.start_member(index)?;
        }
        etcd.wait_for_write()?;
        Ok(etcd)
    }

    fn start_member(&mut self, index: usize) -> Result<(), Failure> {
        let members = self.members.iter();
        let peers = members.map(|entry| format!("{}=http://{}", entry.name, entry.peer_address));
        let peers = peers.collect::<Vec<_>>().join(",");
        let Some(member) = self.members.get_mut(index) else {
            return Ok(());
        };
        let client = format!("http://{}", member.client_address);
        let peer = format!("http://{}", member.peer_address);
        let process = Command::new("etcd")
            .args(["--name", &member.name, "--data-dir"])
            .arg(self.directory.join(&member.name))
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &peers])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        member.process = Some(process.map_err(error_at("etcd"))?);
        Ok(())
    }

    /// Returns an `etcdctl` command whose endpoints are the running members.
    fn etcdctl(&self) -> Command {
        let running = self.members.iter().filter(|entry| entry.process.is_some());
        let clients: Vec<&str> = running.map(|entry| entry.client_address.as_str()).collect();
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.env("ETCDCTL_API", "3");
        etcdctl.args(["--endpoints", &clients.join(",")]);
        etcdctl
    }

    /// Retries a write until it succeeds.
    fn wait_for_write(&self) -> Result<(), Failure> {
        let started = now();
        while started.elapsed() < TIMEOUT {
            let mut put = self.etcdctl();
            put.args(["--command-timeout", "300ms", "--dial-timeout", "300ms"]);
            if succeeds(put.args(["put", "key", "value"])) {
                return Ok(());
            }
        }
        Err(Failure(
            "timed out waiting for etcd to accept a write".to_owned(),
        ))
    }

    fn leader(&self) -> Result<usize, Failure> {
        let started = now();
        while started.elapsed() < TIMEOUT {
            // One line per member: endpoint, ID, version, size, is leader, and more.
            let output = capture_stdout(self.etcdctl().args(["endpoint", "status"]))?;
            let is_leader = |line: &&str| line.split(", ").nth(4) == Some("true");
            let leader = output
                .lines()
                .find(is_leader)
                .and_then(|line| line.split(',').next());
            let index = |client: &str| {
                self.members
                    .iter()
                    .position(|entry| entry.client_address == client)
            };
            if let Some(index) = leader.and_then(index) {
                return Ok(index);
            }
        }
        Err(Failure("etcd has no leader".to_owned()))
    }

    /// Returns the leader's client address as `host:port`.
    pub fn leader_address(&self) -> Result<String, Failure> {
        let leader = self.members.get(self.leader()?);
        let leader = leader.map(|leader| leader.client_address.clone());
        leader.ok_or_else(|| Failure("etcd has no leader".to_owned()))
    }

    /// Measures the idle followers. Returns their highest CPU use, as a percentage of one core, and
    /// their highest resident memory in KiB.
    pub fn measure_idle(&self, duration: Duration) -> Result<(f64, f64), Failure> {
        let leader = self.leader()?;
        let members = self.members.iter().enumerate();
        let followers = members.filter(|(index, _)| *index != leader);
        let pids = followers.filter_map(|(_, entry)| Some(entry.process.as_ref()?.id()));
        let pids: Vec<u32> = pids.collect();
        let before: Vec<f64> = pids.iter().map(|pid| cpu_ticks(*pid)).collect();
        #[expect(
            clippy::disallowed_methods,
            reason = "the benchmark samples a real time interval"
        )]
        std::thread::sleep(duration);
        let ticks_used = pids.iter().zip(before);
        let ticks_used = ticks_used
            .map(|(pid, before)| cpu_ticks(*pid) - before)
            .fold(0.0, f64::max);
        let memory = pids
            .iter()
            .map(|pid| resident_kib(*pid))
            .fold(0.0, f64::max);
        Ok((
            ticks_used / TICKS_PER_S / duration.as_secs_f64() * 100.0,
            memory,
        ))
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for process in self
            .members
            .iter_mut()
            .filter_map(|entry| entry.process.as_mut())
        {
            let _ = (process.kill(), process.wait());
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the benchmark measures real time"
)]
fn now() -> Instant {
    Instant::now()
}

/// User and system time (proc_pid_stat(5), fields 14 and 15).
fn cpu_ticks(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // Field 2 is the command name in parentheses, which may contain spaces. Field 3 follows it.
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let fields = fields.split_whitespace().skip(11).take(2);
    fields.filter_map(|field| field.parse::<f64>().ok()).sum()
}

fn resident_kib(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.unwrap_or(0.0)
}

fn free_address() -> Result<String, Failure> {
    let listener = TcpListener::bind("127.0.0.1:0").map_err(error_at("a port"))?;
    let address = listener.local_addr().map_err(error_at("a port"))?;
    Ok(address.to_string())
}
