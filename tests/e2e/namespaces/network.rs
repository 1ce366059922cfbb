//! A private test network. Each host has a network namespace with one link to a bridge in this
//! process's namespace. A partition drops packets silently, so senders get no error and no
//! connection is reset.

use std::fs::{self, File, OpenOptions};
use std::net::Ipv4Addr;
use std::process::Command;

use aegis_updates_testbed::support::prerequisites::{require_program, require_root};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

/// Maximum number of concurrent test networks on one machine.
const NETS_MAX: u8 = 8;
/// The directory of the lock files, one per network number. The path is fixed, because namespace
/// names are machine-wide and the temporary directory may differ between runs.
const LOCK_DIR: &str = "/run/aegis-updates-test-nets";
/// The last octet of this process's address in each network.
const OWN_OCTET: u8 = 254;
/// The name of a host's link inside its namespace.
const LINK: &str = "eth0";
/// A MAC address that no interface has.
const UNUSED_MAC: &str = "02:00:00:00:00:01";
/// The limit on attempts to empty a namespace. A supervisor may start another database between the
/// listing and the kill, but a few passes always suffice.
const KILL_PASSES_MAX: u32 = 100;

/// A test network. Dropping it removes it, so stop its processes first. If a run is killed, the
/// next run cleans up, because an unlocked network number has no live owner.
#[derive(Debug)]
pub struct Network {
    number: u8,
    hosts: Vec<String>,
    _lock: File,
}

impl Network {
    /// Creates the network. Panics without root or the required tools.
    pub fn create(hosts: &[&str]) -> Self {
        require_root();
        require_program("ip");
        require_program("nsenter");
        let (number, lock) = lease_number();
        let net = Self {
            number,
            hosts: hosts.iter().map(|name| (*name).to_owned()).collect(),
            _lock: lock,
        };
        net.set_up()
            .expect("this test needs permission to create network namespaces");
        net
    }

    /// Returns the address at which the hosts reach this process.
    pub fn own_address(&self) -> Ipv4Addr {
        // The benchmarking range of RFC 2544, which real networks do not use.
        Ipv4Addr::new(198, 18, self.number, OWN_OCTET)
    }

    pub fn address(&self, host: &str) -> Ipv4Addr {
        let host_number = self.hosts.iter().position(|name| name == host);
        let host_number = u8::try_from(host_number.unwrap() + 1).unwrap();
        Ipv4Addr::new(198, 18, self.number, host_number)
    }

    /// Returns the command prefix that executes a program in a host's network namespace. Files,
    /// mounts and PIDs remain shared.
    pub fn enter(&self, host: &str) -> Vec<String> {
        let namespace = namespace(self.number, host);
        vec![
            "nsenter".to_owned(),
            format!("--net=/var/run/netns/{namespace}"),
        ]
    }

    /// Drops all packets to and from the host.
    pub fn cut_off(&self, host: &str) {
        ip(&["link", "set", &device(self.number, host), "down"]).unwrap();
    }

    /// Drops the packets from `from` to `to`, in that direction only. They are sent to an unused
    /// MAC address, because a blackhole route would return an error to the sender.
    pub fn block_direction(&self, from: &str, to: &str) {
        let (namespace, address) = (namespace(self.number, from), self.address(to).to_string());
        let to_unused_mac = ["lladdr", UNUSED_MAC, "nud", "permanent", "dev", LINK];
        let cut = ["-n", &namespace, "neighbour", "replace", &address];
        ip(&[&cut[..], &to_unused_mac[..]].concat()).unwrap();
    }

    /// Removes all partitions.
    pub fn heal(&self) {
        for host in &self.hosts {
            let namespace = namespace(self.number, host);
            let permanent_entries = ["dev", LINK, "nud", "permanent"];
            ip(&[
                &["-n", &namespace, "neighbour", "flush"],
                &permanent_entries[..],
            ]
            .concat())
            .unwrap();
            ip(&["link", "set", &device(self.number, host), "up"]).unwrap();
        }
    }

    /// Reads a counter from the host's `/proc/net/snmp`, such as `NoPorts` of the protocol `Udp:`.
    pub fn counter(&self, host: &str, protocol: &str, name: &str) -> u64 {
        let [nsenter, namespace] = self.enter(host).try_into().unwrap();
        let mut command = Command::new(nsenter);
        let output = command.args([&namespace, "cat", "/proc/net/snmp"]).output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        // A line of names, then one with their values.
        let mut lines = text.lines().filter(|line| line.starts_with(protocol));
        let names = lines.next().unwrap().split(' ');
        let mut pairs = names.zip(lines.next().unwrap().split(' '));
        let (_, value) = pairs
            .find(|(counter_name, _)| *counter_name == name)
            .unwrap();
        value.parse().unwrap()
    }

    /// Returns the names of the network's namespaces and devices.
    pub fn names(&self) -> Vec<String> {
        let hosts = self.hosts.iter();
        let names_for_host =
            |host: &String| [namespace(self.number, host), device(self.number, host)];
        let mut names: Vec<String> = hosts.flat_map(names_for_host).collect();
        names.push(device(self.number, ""));
        names
    }

    fn set_up(&self) -> Result<(), String> {
        let bridge = device(self.number, "");
        let bridge_address = format!("{}/24", self.own_address());
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        ip(&["address", "add", &bridge_address, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        for host in &self.hosts {
            let (namespace, outer) = (namespace(self.number, host), device(self.number, host));
            let address = format!("{}/24", self.address(host));
            let inner = ["peer", "name", LINK, "netns", &namespace];
            ip(&["netns", "add", &namespace])?;
            ip(&[&["link", "add", &outer, "type", "veth"], &inner[..]].concat())?;
            ip(&["link", "set", &outer, "master", &bridge])?;
            ip(&["link", "set", &outer, "up"])?;
            ip(&["-n", &namespace, "address", "add", &address, "dev", LINK])?;
            ip(&["-n", &namespace, "link", "set", LINK, "up"])?;
            ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        }
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        remove(self.number);
    }
}

/// Locks the first unused network number, and removes the leftovers of every unused one.
fn lease_number() -> (u8, File) {
    let mut first = None;
    for number in 0..NETS_MAX {
        if let Some(lock) = try_lock(number) {
            remove(number);
            first.get_or_insert((number, lock));
        }
    }
    first.unwrap_or_else(|| panic!("all {NETS_MAX} test networks are in use"))
}

/// Locks this network number. Returns `None` if another test holds it.
fn try_lock(number: u8) -> Option<File> {
    fs::create_dir_all(LOCK_DIR).unwrap();
    let lock = OpenOptions::new()
        .create(true)
        .append(true)
        .open(format!("{LOCK_DIR}/{number}"));
    let lock = lock.unwrap();
    let is_locked = flock(&lock, FlockOperation::NonBlockingLockExclusive).is_ok();
    is_locked.then_some(lock)
}

/// Deletes the namespaces and devices of this network number.
fn remove(number: u8) {
    let list_names = |arguments: &[&str], prefix: &str| -> Vec<String> {
        let text = ip(arguments).unwrap_or_default();
        let words = text
            .lines()
            .filter_map(|line| line.split([' ', '@']).next());
        let matching = words.filter(|name| name.starts_with(prefix));
        matching.map(str::to_owned).collect()
    };
    for name in list_names(&["netns", "list"], &namespace(number, "")) {
        kill_all_in(&name);
        let _ = ip(&["netns", "delete", &name]);
    }
    for name in list_names(&["-brief", "link"], &device(number, "")) {
        // The device may already have been deleted together with its peer.
        let _ = ip(&["link", "delete", &name]);
    }
}

/// Kills the daemons, supervisors and databases that a killed test left in the namespace.
fn kill_all_in(namespace: &str) {
    for _ in 0..KILL_PASSES_MAX {
        let pids = ip(&["netns", "pids", namespace]).unwrap_or_default();
        let pids = pids.lines().filter_map(|line| line.parse().ok());
        let pids: Vec<Pid> = pids.filter_map(Pid::from_raw).collect();
        if pids.is_empty() {
            return;
        }
        for pid in pids {
            // The process may already have exited.
            let _ = kill_process(pid, Signal::KILL);
        }
        std::thread::yield_now();
    }
}

fn namespace(number: u8, host: &str) -> String {
    format!("aegis-updates-test-{number:02}-{host}")
}

/// Returns the name of the host's link to the bridge, or of the bridge itself if `host` is empty.
/// The kernel limits it to 15 characters.
fn device(number: u8, host: &str) -> String {
    format!("aegupd{number:02}{host}")
}

fn ip(arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("ip").args(arguments).output();
    let output = output.map_err(|why| format!("ip: {why}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("ip {arguments:?}: {stderr}"))
}
