//! Models of the database hosts, shared by all daemons of a chaos round.
//!
//! The databases keep running whatever happens to the daemons, and a model supervisor restarts any
//! that crash. A host's *ledger* is its agent's saved record of progress, and a *generation*
//! numbers the orders that the host receives.
//!
//! The models know what really happened on each host, so these invariants are checked here:
//!
//! - I2: plans take at most `max_unavailable` databases out of service.
//! - I5: only verified binaries are started.
//! - I7: a host runs one action at a time, and never one for an older generation.
//! - I8: a swap or stop is not repeated within a generation, except for an allowed retry.

use std::collections::BTreeMap;
use std::sync::Mutex;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::{Generation, NodeName};
use aegis_updates_core::fleet::observation::Database;
use aegis_updates_core::host_machine::{Effect, Ledger, Process as Seen};
use aegis_updates_host::boot_clock::now_ms;
use aegis_updates_host::readiness::{ReadinessSwitch, State};
use aegis_updates_testbed::rules::{
    at_most_once, max_unavailable, single_generation, verified_binaries,
};
use aegis_updates_testbed::simulation::world::host::{Catalog, Host};

/// How long the supervisor waits before it restarts a crashed database.
const BACKOFF_MS: u64 = 300;
/// The interval of a database's heartbeats to its peers.
const HEARTBEAT_MS: u64 = 100;

pub struct Fleet(pub Mutex<Hosts>);

pub struct Hosts {
    /// The releases that exist, by digest.
    pub releases: Catalog,
    /// The digest of the binary that every host starts with.
    pub old: Digest,
    pub all: BTreeMap<NodeName, TrackedHost>,
    /// The strategy's `max_unavailable`, which all plans of a round share.
    pub allowed: usize,
    /// Release downloads fail until this time.
    pub origin_down_until_ms: u64,
    pub violations: Vec<String>,
}

/// A model host, and the bookkeeping needed to check invariants on it.
pub struct TrackedHost {
    pub host: Host,
    switch: Option<ReadinessSwitch>,
    /// When the database process will exit, if it is due to.
    pub ends_at_ms: Option<u64>,
    restart_at_ms: Option<u64>,
    /// When the database was last healthy.
    alive_ms: u64,
    healthy_at_last_probe: bool,
    /// Whether the database was healthy at the last probe before the current action started. The
    /// agent based the action on that probe.
    healthy_before_action: bool,
    down_by_plan: bool,
    /// Whether the database has been stopped since it was taken out of rotation.
    was_stopped: bool,
    /// The number of the action in progress.
    acting: Option<u64>,
    /// The highest generation for which an action has started.
    newest_acting: Generation,
    /// From the last saved ledger: the newest generation, and whether the host is in isolated
    /// recovery (rolling back without contact with the cluster).
    ledger: (Generation, bool),
    swaps: BTreeMap<(Generation, Digest), u32>,
    stops: BTreeMap<Generation, u32>,
    /// Whether the node was removed from the cluster. It then no longer counts as unavailable.
    is_removed: bool,
    /// Whether the member was restored from an older copy and no longer participates.
    is_outdated: bool,
    /// `Some` while the ledger is a restored copy: `Some(false)` until the daemon has loaded it,
    /// and then `Some(true)`. Such a ledger may drain the node for an update that finished long
    /// ago, which must not be attributed to a plan.
    restored_ledger: Option<bool>,
}

impl Fleet {
    pub fn new(shelf: Catalog, old: Digest, allowed: usize) -> Self {
        Self(Mutex::new(Hosts {
            releases: shelf,
            old,
            all: BTreeMap::new(),
            allowed,
            origin_down_until_ms: 0,
            violations: Vec::new(),
        }))
    }

    /// Advances the models to the current time, then runs the closure on them.
    pub fn with<T>(&self, f: impl FnOnce(&mut Hosts) -> T) -> T {
        let mut hosts = self.0.lock().unwrap();
        hosts.tick();
        f(&mut hosts)
    }
}

impl Hosts {
    /// Adds a host and starts its database.
    pub fn add(&mut self, name: &NodeName, number: usize) {
        let one = TrackedHost {
            host: Host::new(number, self.old),
            switch: None,
            ends_at_ms: None,
            restart_at_ms: None,
            alive_ms: 0,
            healthy_at_last_probe: false,
            healthy_before_action: false,
            down_by_plan: false,
            was_stopped: false,
            acting: None,
            newest_acting: Generation::default(),
            ledger: Default::default(),
            swaps: BTreeMap::new(),
            stops: BTreeMap::new(),
            is_removed: false,
            is_outdated: false,
            restored_ledger: None,
        };
        self.all.insert(name.clone(), one);
        self.start(name);
    }

    pub fn host_mut(&mut self, name: &NodeName) -> &mut TrackedHost {
        self.all.get_mut(name).expect("a daemon has a host")
    }

    pub fn attach(&mut self, name: &NodeName, switch: ReadinessSwitch) {
        let one = self.host_mut(name);
        one.switch = Some(switch);
        one.restored_ledger = one.restored_ledger.map(|_| true);
        one.acting = None;
    }

    /// Records that the host's ledger was restored from a backup. The host may repeat earlier
    /// actions, but must never stop a serving database.
    pub fn record_restore(&mut self, name: &NodeName) {
        let one = self.host_mut(name);
        (one.newest_acting, one.acting) = (Generation::default(), None);
        one.ledger = Default::default();
        one.restored_ledger = Some(false);
        (one.swaps, one.stops) = Default::default();
    }

    pub fn mark_outdated(&mut self, name: &NodeName) {
        self.host_mut(name).is_outdated = true;
    }

    pub fn mark_removed(&mut self, name: &NodeName) {
        if let Some(one) = self.all.get_mut(name) {
            one.is_removed = true;
            one.down_by_plan = false;
        }
    }

    /// Advances every database to the current time and observes its readiness.
    pub fn tick(&mut self) {
        let now = now_ms();
        let due: Vec<NodeName> = self
            .all
            .iter_mut()
            .filter_map(|(name, one)| one.is_due(now).then(|| name.clone()))
            .collect();
        for name in due {
            self.start(&name);
        }
        let mut newly_drained = Vec::new();
        for (name, one) in &mut self.all {
            if one.host.is_healthy(now) {
                one.alive_ms = now;
            }
            let Some(switch) = &one.switch else { continue };
            let readiness = switch.current();
            let ready = readiness.state == State::Ready;
            if one.host.ready
                && !ready
                && one.restored_ledger.is_none()
                && readiness.reason == "the node is being updated"
            {
                newly_drained.push(name.clone());
            }
            one.host.ready = ready;
            one.restored_ledger = one.restored_ledger.filter(|reads| !(*reads && ready));
            // If a plan releases a database that it never stopped, any remaining outage is not the
            // plan's.
            let released = one.host.ready && !one.host.drained && !one.was_stopped;
            if one.host.serves(now) || released {
                one.down_by_plan = false;
            }
        }
        for name in newly_drained {
            let served = self.host_mut(&name).healthy_at_last_probe;
            self.record_down(&name, served);
        }
    }

    /// Records that the daemon's current action takes the database out of rotation.
    pub fn record_down_by_action(&mut self, name: &NodeName) {
        let served = self.host_mut(name).healthy_before_action;
        self.record_down(name, served);
    }

    /// Counts the database as taken down by a plan if it was serving, and checks I2.
    fn record_down(&mut self, name: &NodeName, served: bool) {
        let one = self.host_mut(name);
        if served && !one.is_removed && !one.down_by_plan {
            (one.down_by_plan, one.was_stopped) = (true, false);
        }
        let down = self.all.iter().filter(|(_, one)| one.down_by_plan);
        let down: Vec<&str> = down.map(|(name, _)| name.as_str()).collect();
        tracing::debug!(?down, "taken away");
        if let Err(detail) = max_unavailable::check_down_count(&down, self.allowed) {
            self.violations.push(format!("I2: {detail}"));
        }
    }

    pub fn start(&mut self, name: &NodeName) {
        let shelf = self.releases.clone();
        let old = self.old;
        let one = self.host_mut(name);
        one.restart_at_ms = None;
        let Some(process) = one.host.start(&shelf, now_ms()) else {
            return;
        };
        let digest = process.digest;
        one.ends_at_ms = process.dies_at_ms();
        let judged = verified_binaries::check_started_binary(
            digest,
            old,
            &one.host.staged,
            &one.host.backups,
        );
        self.record_check("I5", name, judged);
    }

    pub fn record_check(&mut self, invariant: &str, name: &NodeName, judged: Result<(), String>) {
        if let Err(detail) = judged {
            self.violations
                .push(format!("{invariant}: {name}: {detail}"));
        }
    }

    pub fn record_ledger(&mut self, name: &NodeName, ledger: &Ledger) {
        self.host_mut(name).ledger = (ledger.newest, ledger.recovery.is_some());
    }

    pub fn record_action_start(&mut self, name: &NodeName, number: u64, act: &Effect) {
        let one = self.host_mut(name);
        let (generation, _) = one.ledger;
        let judged =
            single_generation::check_action_start(generation, one.newest_acting, one.acting);
        one.newest_acting = one.newest_acting.max(generation);
        one.acting = Some(number);
        one.healthy_before_action = one.healthy_at_last_probe;
        let judged = judged.map_err(|detail| format!("{detail} ({})", act.name()));
        self.record_check("I7", name, judged);
    }

    pub fn record_action_end(&mut self, name: &NodeName, number: u64) {
        let one = self.host_mut(name);
        one.acting = one.acting.filter(|acting| *acting != number);
    }

    /// Records a swap that changed the installed file, and checks that it happens only once (I8).
    pub fn record_swap(&mut self, name: &NodeName, to: Digest) {
        let one = self.host_mut(name);
        let (generation, isolated) = one.ledger;
        let times = one.swaps.entry((generation, to)).or_default();
        *times += 1;
        let judged = at_most_once::check_effect_count("swap", *times, 1, isolated);
        self.record_check("I8", name, judged);
    }

    /// Records a stop of a running process. I8 allows two, because the strategy permits one retry
    /// of a restart.
    pub fn record_stop(&mut self, name: &NodeName) {
        let one = self.host_mut(name);
        if one.is_outdated && one.host.is_healthy(now_ms()) {
            let what = format!("{name}: a restored, outdated member stopped a serving database");
            self.violations.push(what);
            return;
        }
        one.was_stopped = true;
        let (generation, isolated) = one.ledger;
        let times = one.stops.entry(generation).or_default();
        *times += 1;
        let judged = at_most_once::check_effect_count("stop", *times, 2, isolated);
        self.record_check("I8", name, judged);
    }

    /// Returns what a health probe sees, and remembers whether the database was healthy.
    pub fn probe(&mut self, name: &NodeName) -> (Database, Option<Seen>) {
        let now = now_ms();
        let one = self.host_mut(name);
        let host = &one.host;
        let process = host.process.as_ref();
        let healthy = host.is_healthy(now);
        let database = Database {
            digest: process.map(|process| process.digest),
            installed: host.installed,
            version: process
                .filter(|_| healthy)
                .map(aegis_updates_testbed::simulation::world::host::Process::reported_version),
            healthy,
            drained: host.drained,
        };
        let seen = process.map(|process| Seen {
            pid: u32::try_from(process.run).unwrap_or(u32::MAX),
            started: process.started_ms,
            supervised: true,
        });
        one.healthy_at_last_probe = healthy && !one.host.is_crash_looping(now);
        (database, seen)
    }

    /// Returns the other healthy databases, with the time at which each last saw this one.
    pub fn peers_of(&self, name: &NodeName) -> BTreeMap<String, Option<u64>> {
        let now = now_ms();
        let last_seen_ms =
            self.all.get(name).map_or(0, |one| one.alive_ms) / HEARTBEAT_MS * HEARTBEAT_MS;
        let others = self
            .all
            .iter()
            .filter(|(other, one)| *other != name && !one.is_removed && one.host.is_healthy(now));
        others
            .map(|(other, _)| (other.to_string(), Some(last_seen_ms)))
            .collect()
    }

    /// Describes a healthy node that is still in the cluster but out of rotation, if there is one.
    pub fn find_stuck_drain(&self) -> Option<String> {
        let now = now_ms();
        let mut here = self.all.iter().filter(|(_, one)| !one.is_removed);
        here.find_map(|(name, one)| {
            let host = &one.host;
            let out_of_rotation = host.drained || !host.ready;
            (out_of_rotation && host.is_healthy(now)).then(|| {
                let (drained, ready) = (host.drained, host.ready);
                format!("{name} is left drained={drained} ready={ready}")
            })
        })
    }
}

impl TrackedHost {
    /// Ends the process if its exit time has passed. Returns true if the supervisor should start it
    /// now.
    fn is_due(&mut self, now: u64) -> bool {
        if self.ends_at_ms.is_some_and(|at| at <= now) {
            self.ends_at_ms = None;
            self.host.end_process(now);
            self.restart_at_ms = Some(now + BACKOFF_MS);
        }
        let wanted = self.host.supervised && self.host.process.is_none();
        wanted && self.restart_at_ms.is_some_and(|at| at <= now)
    }
}
