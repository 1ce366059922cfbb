//! In-memory models of the database hosts, shared by all daemons of a chaos round.
//!
//! The databases keep running whatever happens to the daemons, and a model supervisor restarts any
//! that crash.
//!
//! The models know what really happened on each host, so these invariants are checked here:
//!
//! - I2: plans (rolling updates) take at most `max_unavailable` databases out of service.
//! - I5: only verified binaries are started.
//! - I7: a host runs one action at a time, and never one for an older generation.
//! - I8: a binary swap or a stop is not repeated within a generation, except for an allowed retry.

use std::collections::BTreeMap;
use std::sync::Mutex;

use aegis_updates_host::{ReadinessState, ReadinessSwitch};
use aegis_updates_host_os::since_boot_ms;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, NodeName};
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_node::host_machine::{Effect, Ledger, Process as Seen};

use crate::rules::{at_most_once, max_unavailable, single_generation, verified_binaries};
use crate::simulation::world::host::{Catalog, Host};

/// How long the supervisor waits before it restarts a crashed database.
const BACKOFF_MS: u64 = 300;
/// The interval of a database's heartbeats to its peers.
const HEARTBEAT_MS: u64 = 100;

/// All model hosts, behind one lock.
pub struct Fleet(pub Mutex<Hosts>);

pub struct Hosts {
    /// The releases that exist, by digest.
    pub releases: Catalog,
    /// The digest of the binary that every host starts with.
    pub initial_digest: Digest,
    pub all: BTreeMap<NodeName, TrackedHost>,
    /// The strategy's `max_unavailable`, which all plans of a round share.
    pub max_unavailable: usize,
    /// Release downloads fail until this time.
    pub origin_down_until_ms: u64,
    pub violations: Vec<String>,
}

/// A model host, and the bookkeeping needed to check invariants on it.
pub struct TrackedHost {
    pub host: Host,
    /// The readiness that the daemon reports to the load balancer. `None` until a daemon starts.
    switch: Option<ReadinessSwitch>,
    /// When the database process will exit, if it is due to.
    pub exits_at_ms: Option<u64>,
    restart_at_ms: Option<u64>,
    /// When the database was last healthy.
    last_healthy_ms: u64,
    healthy_at_last_probe: bool,
    /// Whether the database was healthy at the last probe before the current action started. The
    /// agent based the action on that probe.
    healthy_before_action: bool,
    /// Whether a plan took the database out of service. Only such databases count towards I2.
    down_by_plan: bool,
    /// Whether the database has been stopped since it was taken out of rotation.
    was_stopped: bool,
    /// The number of the action in progress.
    current_action: Option<u64>,
    /// The highest generation for which an action has started.
    last_action_generation: Generation,
    /// From the last saved ledger: the newest generation, and whether the host is in isolated
    /// recovery.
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
    pub fn new(catalog: Catalog, initial: Digest, unavailable_limit: usize) -> Self {
        Self(Mutex::new(Hosts {
            releases: catalog,
            initial_digest: initial,
            all: BTreeMap::new(),
            max_unavailable: unavailable_limit,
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
        let tracked = TrackedHost {
            host: Host::new(number, self.initial_digest),
            switch: None,
            exits_at_ms: None,
            restart_at_ms: None,
            last_healthy_ms: 0,
            healthy_at_last_probe: false,
            healthy_before_action: false,
            down_by_plan: false,
            was_stopped: false,
            current_action: None,
            last_action_generation: Generation::default(),
            ledger: Default::default(),
            swaps: BTreeMap::new(),
            stops: BTreeMap::new(),
            is_removed: false,
            is_outdated: false,
            restored_ledger: None,
        };
        self.all.insert(name.clone(), tracked);
        self.start(name);
    }

    pub fn host_mut(&mut self, name: &NodeName) -> &mut TrackedHost {
        self.all.get_mut(name).expect("a daemon has a host")
    }

    /// Connects a newly started daemon to its host.
    pub fn attach(&mut self, name: &NodeName, switch: ReadinessSwitch) {
        let tracked = self.host_mut(name);
        tracked.switch = Some(switch);
        tracked.host.model.restart_daemon();
        tracked.restored_ledger = tracked.restored_ledger.map(|_| true);
        tracked.current_action = None;
    }

    /// Records that the host's ledger was restored from a backup. The host may repeat earlier
    /// actions, but must never stop a serving database.
    pub fn record_restore(&mut self, name: &NodeName) {
        let tracked = self.host_mut(name);
        (tracked.last_action_generation, tracked.current_action) = (Generation::default(), None);
        tracked.ledger = Default::default();
        tracked.restored_ledger = Some(false);
        (tracked.swaps, tracked.stops) = Default::default();
    }

    pub fn mark_outdated(&mut self, name: &NodeName) {
        self.host_mut(name).is_outdated = true;
    }

    pub fn mark_removed(&mut self, name: &NodeName) {
        if let Some(tracked) = self.all.get_mut(name) {
            tracked.is_removed = true;
            tracked.down_by_plan = false;
        }
    }

    /// Advances every database to the current time and observes its readiness.
    pub fn tick(&mut self) {
        let now = since_boot_ms();
        // Restart the crashed databases whose backoff has passed.
        let due: Vec<NodeName> = self
            .all
            .iter_mut()
            .filter_map(|(name, tracked)| tracked.is_due(now).then(|| name.clone()))
            .collect();
        for name in due {
            self.start(&name);
        }
        // Find the nodes that an update has taken out of rotation since the last tick.
        let mut newly_drained = Vec::new();
        for (name, tracked) in &mut self.all {
            if tracked.host.is_healthy(now) {
                tracked.last_healthy_ms = now;
            }
            let Some(switch) = &tracked.switch else {
                continue;
            };
            let readiness = switch.current();
            let ready = readiness.state == ReadinessState::Ready;
            if tracked.host.ready
                && !ready
                && tracked.restored_ledger.is_none()
                && readiness.reason == "the node is being updated"
            {
                newly_drained.push(name.clone());
            }
            tracked.host.ready = ready;
            // A restored ledger stops mattering once the daemon has loaded it and the node is
            // ready.
            tracked.restored_ledger = tracked
                .restored_ledger
                .filter(|is_loaded| !(*is_loaded && ready));
            // If a plan releases a database that it never stopped, any remaining outage is not the
            // plan's.
            let released =
                tracked.host.ready && !tracked.host.model.drained && !tracked.was_stopped;
            if tracked.host.serves(now) || released {
                tracked.down_by_plan = false;
            }
        }
        for name in newly_drained {
            let was_serving = self.host_mut(&name).healthy_at_last_probe;
            self.record_down(&name, was_serving);
        }
    }

    /// Records that the daemon's current action takes the database out of rotation.
    pub fn record_down_by_action(&mut self, name: &NodeName) {
        let was_serving = self.host_mut(name).healthy_before_action;
        self.record_down(name, was_serving);
    }

    /// Counts the database as taken down by a plan if it was serving, and checks I2.
    fn record_down(&mut self, name: &NodeName, was_serving: bool) {
        let tracked = self.host_mut(name);
        if was_serving && !tracked.is_removed && !tracked.down_by_plan {
            (tracked.down_by_plan, tracked.was_stopped) = (true, false);
        }
        let down = self.all.iter().filter(|(_, tracked)| tracked.down_by_plan);
        let down: Vec<&str> = down.map(|(name, _)| name.as_str()).collect();
        tracing::debug!(?down, "databases taken down by plans");
        if let Err(detail) = max_unavailable::check_down_count(&down, self.max_unavailable) {
            self.violations.push(format!("I2: {detail}"));
        }
    }

    /// Starts the installed binary, and checks that it was verified (I5).
    pub fn start(&mut self, name: &NodeName) {
        let catalog = self.releases.clone();
        let initial = self.initial_digest;
        let tracked = self.host_mut(name);
        tracked.restart_at_ms = None;
        let Some(process) = tracked.host.start(&catalog, since_boot_ms()) else {
            return;
        };
        let digest = process.digest;
        tracked.exits_at_ms = process.dies_at_ms();
        let result = verified_binaries::check_started_binary(
            digest,
            initial,
            &tracked.host.model.staged,
            &tracked.host.model.backups,
        );
        self.record_check("I5", name, result);
    }

    pub fn record_check(&mut self, invariant: &str, name: &NodeName, result: Result<(), String>) {
        if let Err(detail) = result {
            self.violations
                .push(format!("{invariant}: {name}: {detail}"));
        }
    }

    pub fn record_ledger(&mut self, name: &NodeName, ledger: &Ledger) {
        self.host_mut(name).ledger = (ledger.newest_generation, ledger.recovery.is_some());
    }

    /// Records the start of an action, and checks I7.
    pub fn record_action_start(&mut self, name: &NodeName, number: u64, effect: &Effect) {
        let tracked = self.host_mut(name);
        let (generation, _) = tracked.ledger;
        let result = single_generation::check_action_start(
            generation,
            tracked.last_action_generation,
            tracked.current_action,
        );
        tracked.last_action_generation = tracked.last_action_generation.max(generation);
        tracked.current_action = Some(number);
        tracked.healthy_before_action = tracked.healthy_at_last_probe;
        let result = result.map_err(|detail| format!("{detail} ({})", effect.name()));
        self.record_check("I7", name, result);
    }

    pub fn record_action_end(&mut self, name: &NodeName, number: u64) {
        let tracked = self.host_mut(name);
        tracked.current_action = tracked.current_action.filter(|current| *current != number);
    }

    /// Records a swap that changed the installed file, and checks that it happens only once (I8).
    pub fn record_swap(&mut self, name: &NodeName, to: Digest) {
        let tracked = self.host_mut(name);
        let (generation, isolated) = tracked.ledger;
        let times = tracked.swaps.entry((generation, to)).or_default();
        *times += 1;
        let result = at_most_once::check_effect_count("swap", *times, 1, isolated);
        self.record_check("I8", name, result);
    }

    /// Records a stop of a running process. I8 allows two, because the strategy permits one retry
    /// of a restart.
    pub fn record_stop(&mut self, name: &NodeName) {
        let tracked = self.host_mut(name);
        if tracked.is_outdated && tracked.host.is_healthy(since_boot_ms()) {
            let violation =
                format!("{name}: a restored, outdated member stopped a serving database");
            self.violations.push(violation);
            return;
        }
        tracked.was_stopped = true;
        let (generation, isolated) = tracked.ledger;
        let times = tracked.stops.entry(generation).or_default();
        *times += 1;
        let result = at_most_once::check_effect_count("stop", *times, 2, isolated);
        self.record_check("I8", name, result);
    }

    /// Returns what a health probe sees, and remembers whether the database was healthy.
    pub fn probe(&mut self, name: &NodeName) -> (Database, Option<Seen>) {
        let now = since_boot_ms();
        let tracked = self.host_mut(name);
        let host = &tracked.host;
        let process = host.model.running.as_ref();
        let healthy = host.is_healthy(now);
        let database = Database {
            digest: process.map(|process| process.digest),
            installed: Some(host.model.installed),
            version: process
                .filter(|_| healthy)
                .map(crate::simulation::world::host::Process::reported_version),
            healthy,
            drained: host.model.drained,
        };
        let observed_process = host.model.identity();
        tracked.healthy_at_last_probe = healthy && !tracked.host.is_crash_looping(now);
        (database, observed_process)
    }

    /// Returns the other healthy databases, with the time at which each last saw this one.
    pub fn peers_of(&self, name: &NodeName) -> BTreeMap<String, Option<u64>> {
        let now = since_boot_ms();
        // Round down to the last heartbeat.
        let last_seen_ms = self
            .all
            .get(name)
            .map_or(0, |tracked| tracked.last_healthy_ms)
            / HEARTBEAT_MS
            * HEARTBEAT_MS;
        let others = self.all.iter().filter(|(other, tracked)| {
            *other != name && !tracked.is_removed && tracked.host.is_healthy(now)
        });
        others
            .map(|(other, _)| (other.to_string(), Some(last_seen_ms)))
            .collect()
    }

    /// Describes a healthy node that is still in the cluster but out of rotation, if there is one.
    pub fn find_stuck_drain(&self) -> Option<String> {
        let now = since_boot_ms();
        let mut remaining = self.all.iter().filter(|(_, tracked)| !tracked.is_removed);
        remaining.find_map(|(name, tracked)| {
            let host = &tracked.host;
            let out_of_rotation = host.model.drained || !host.ready;
            (out_of_rotation && host.is_healthy(now)).then(|| {
                let (drained, ready) = (host.model.drained, host.ready);
                format!("{name} is left drained={drained} ready={ready}")
            })
        })
    }
}

impl TrackedHost {
    /// Ends the process if its exit time has passed. Returns true if the supervisor should start it
    /// now.
    fn is_due(&mut self, now: u64) -> bool {
        if self.exits_at_ms.is_some_and(|at| at <= now) {
            self.exits_at_ms = None;
            self.host.end_process(now);
            self.restart_at_ms = Some(now + BACKOFF_MS);
        }
        let needs_start = self.host.model.supervised && self.host.model.running.is_none();
        needs_start && self.restart_at_ms.is_some_and(|at| at <= now)
    }
}
