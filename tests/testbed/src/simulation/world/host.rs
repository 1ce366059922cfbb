//! Extends `HostModel` to one machine in the simulation, with its data and how each release behaves
//! when it runs. It has no knowledge of plan logic or the Raft log.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::copy::CopyKind;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{DataCopy, LaunchConfig};
use aegis_updates_node::host_model::{HostModel, ModelProcess};

use crate::simulation::data::host::Data;
use crate::simulation::data::listener::Obstacle;

/// How a release behaves once started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Behaviour {
    Good,
    NeverHealthy,
    CrashesAtStart,
    /// Starts healthy, and exits this long after its start.
    DiesAfter {
        ms: u64,
    },
    WrongVersion,
    /// Healthy for two periods, then unhealthy for one, repeatedly.
    Flapping {
        period_ms: u64,
    },
    /// Becomes healthy this long after its start.
    Slow {
        ms: u64,
    },
}

/// How long a good release takes to pass its first health check.
const WARM_UP_MS: u64 = 300;
/// How long a `CrashesAtStart` release runs before it exits.
const CRASH_MS: u64 = 100;

#[derive(Debug, Clone)]
pub struct Release {
    pub binary: Binary,
    /// The data format that the release writes. It can also read older formats.
    pub data_format: u8,
    pub default_behaviour: Behaviour,
    /// Exceptions to the default behaviour, by host index.
    pub overrides: BTreeMap<usize, Behaviour>,
}

impl Release {
    pub fn behaviour(&self, host: usize) -> Behaviour {
        self.overrides
            .get(&host)
            .copied()
            .unwrap_or(self.default_behaviour)
    }
}

/// Every release in the simulation run, by digest.
pub type Catalog = BTreeMap<Digest, Release>;

#[derive(Debug, Clone)]
pub struct Process {
    /// Identifies the process on its host. Never reused.
    pub run: u64,
    pub digest: Digest,
    pub version: String,
    pub behaviour: Behaviour,
    pub started_ms: u64,
    pub stopping: bool,
    /// An injected host fault makes the process unhealthy until then, regardless of the release.
    pub unhealthy_until_ms: u64,
    /// The effects of the database's own quorum. See `quorum`.
    pub is_joining: bool,
    pub lacks_quorum: bool,
    pub is_alarmed: bool,
    /// The process responds only with errors. See `primary`.
    pub is_busy: bool,
}

impl ModelProcess for Process {
    fn digest(&self) -> Digest {
        self.digest
    }

    fn is_stopping(&self) -> bool {
        self.stopping
    }
}

impl Process {
    /// Whether the process has loaded its data and does not hang.
    pub fn is_up(&self, now_ms: u64) -> bool {
        let loading_ms = match self.behaviour {
            Behaviour::Slow { ms } => ms.max(WARM_UP_MS),
            _ => WARM_UP_MS,
        };
        now_ms >= self.unhealthy_until_ms.max(self.started_ms + loading_ms) && !self.stopping
    }

    pub fn responds(&self, now_ms: u64) -> bool {
        self.is_up(now_ms) && !self.is_joining
    }

    pub fn is_healthy(&self, now_ms: u64) -> bool {
        self.works(now_ms) && !self.is_alarmed
    }

    /// Whether the process is healthy apart from an alarm.
    pub fn works(&self, now_ms: u64) -> bool {
        let age = now_ms.saturating_sub(self.started_ms);
        if !self.responds(now_ms) || self.lacks_quorum || self.is_busy {
            return false;
        }
        match self.behaviour {
            Behaviour::Good | Behaviour::DiesAfter { .. } | Behaviour::WrongVersion => true,
            Behaviour::NeverHealthy | Behaviour::CrashesAtStart => false,
            Behaviour::Flapping { period_ms } => (age / period_ms) % 3 != 2,
            Behaviour::Slow { ms } => age >= ms,
        }
    }

    /// Returns whether the process stays running and healthy unless a fault occurs.
    pub const fn is_stable(&self) -> bool {
        matches!(
            self.behaviour,
            Behaviour::Good | Behaviour::WrongVersion | Behaviour::Slow { .. }
        )
    }

    pub const fn flaps(&self) -> bool {
        matches!(self.behaviour, Behaviour::Flapping { .. })
    }

    /// Returns how long peers take to see this process. For every fourth start, they see it only
    /// after it begins to serve.
    const fn peer_delay_ms(&self) -> u64 {
        if self.run % 4 == 3 { 3_000 } else { 0 }
    }

    pub fn dies_at_ms(&self) -> Option<u64> {
        match self.behaviour {
            Behaviour::CrashesAtStart => Some(self.started_ms + CRASH_MS),
            Behaviour::DiesAfter { ms } => Some(self.started_ms + ms),
            _ => None,
        }
    }

    pub fn reported_version(&self) -> String {
        match self.behaviour {
            Behaviour::WrongVersion => "0.0.1".to_owned(),
            _ => self.version.clone(),
        }
    }
}

/// A copy of the data directory, as the binary with the digest `binary` left it.
#[derive(Debug, Clone)]
pub struct DataDirCopy {
    plan: PlanId,
    pub binary: Digest,
    data_format: u8,
    writes: u64,
}

#[derive(Debug, Clone)]
pub struct Host {
    /// The host's zero-based index.
    pub number: usize,
    pub model: HostModel<Process>,
    /// Releases whose download did not match its digest.
    pub corrupt_downloads: BTreeSet<Digest>,
    /// The format of the data.
    pub data_format: u8,
    /// Number of acknowledged writes in the data.
    pub writes: u64,
    pub copies: Vec<DataDirCopy>,
    pub data_checks: DataChecks,
    /// Unused unless the run has data.
    pub data: Data,
    /// What `/ready` reports to load balancers.
    pub ready: bool,
    /// How often a database process has started.
    pub start_count: u64,
    /// The automatic restarts that an external process manager has counted.
    pub manager_restarts: u64,
    /// The time and binary of each unexpected exit.
    pub crashes: Vec<(u64, Digest)>,
    /// The binaries that a fault has made unhealthy, or that were installed at a power cut, a failed
    /// check or a stop that the process ignored.
    pub disturbed: BTreeSet<Digest>,
    /// The daemon does not trust the database's certificate.
    pub is_untrusted: bool,
    /// How long the process manager takes to respond to a query.
    pub manager_delay_ms: u64,
    /// `None` if the database does not count statements.
    pub workload: Option<super::statements::Workload>,
}

/// The progress of a plan's data checks on a host. It is stored on disk, so it survives a crash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DataChecks {
    /// Writes replicated to this database are being stored, and have not been replayed yet.
    pub holds_writes: bool,
    /// The data has not been compared since the update began.
    pub is_unverified: bool,
}

impl Host {
    pub fn refuses_probes(&self) -> bool {
        self.is_untrusted
            || self.model.running.is_some() && self.data.meets(Obstacle::ProbesRefused)
    }

    pub fn new(number: usize, initial_binary: Digest) -> Self {
        Self {
            number,
            model: HostModel::stopped(initial_binary),
            corrupt_downloads: BTreeSet::new(),
            data_format: 0,
            writes: 0,
            copies: Vec::new(),
            data_checks: Default::default(),
            data: Data::filled(),
            ready: true,
            start_count: 0,
            manager_restarts: 0,
            crashes: Vec::new(),
            disturbed: BTreeSet::new(),
            is_untrusted: false,
            manager_delay_ms: 0,
            workload: None,
        }
    }

    /// Returns the binaries that have a `--back-up-data` copy.
    pub fn copied_binaries(&self) -> impl Iterator<Item = Digest> {
        let copies = self.data.copies.values().map(|copy| &copy.info);
        let whole = copies.filter(|copy| copy.kind == CopyKind::WholeDirectory);
        whole
            .filter_map(|copy| copy.binary)
            .chain(self.copies.iter().map(|copy| copy.binary))
    }

    /// Ends the process and returns how long it ran.
    pub fn end_process(&mut self, now_ms: u64) -> u64 {
        let Some(process) = self.model.running.take() else {
            return 0;
        };
        if !process.stopping {
            self.crashes.push((now_ms, process.digest));
        }
        now_ms - process.started_ms
    }

    /// Returns whether the binary crashed twice within a minute. Plans treat it as unhealthy, even
    /// while it serves, until it has run for a minute. The window has some slack because the daemon
    /// detects a crash slightly later.
    pub fn is_crash_looping(&self, now_ms: u64) -> bool {
        const CRASH_LOOP_WINDOW_MS: u64 = 62_000;
        let Some(process) = &self.model.running else {
            return false;
        };
        let crashes = self.crashes.iter().rev();
        let mut crashes = crashes.filter(|(_, digest)| *digest == process.digest);
        match (crashes.next(), crashes.next()) {
            (Some((last, _)), Some((previous, _))) => {
                last - previous <= CRASH_LOOP_WINDOW_MS && now_ms - last < CRASH_LOOP_WINDOW_MS
            }
            _ => false,
        }
    }

    /// Starts the installed binary. Returns `None` if it is unknown or locked, or a process is
    /// already running.
    pub fn start(&mut self, catalog: &Catalog, now_ms: u64) -> Option<&mut Process> {
        if !self.model.can_launch() {
            return None;
        }
        let release = catalog.get(&self.model.installed)?;
        self.start_count += 1;
        // A binary cannot read data in a newer format.
        let behaviour = if release.data_format < self.data_format {
            Behaviour::CrashesAtStart
        } else {
            release.behaviour(self.number)
        };
        self.data_format = self.data_format.max(release.data_format);
        let process = Process {
            run: self.start_count,
            digest: release.binary.digest,
            version: release.binary.version.clone(),
            behaviour,
            started_ms: now_ms,
            stopping: false,
            unhealthy_until_ms: 0,
            is_joining: false,
            lacks_quorum: false,
            is_alarmed: false,
            is_busy: false,
        };
        Some(self.model.launch(process))
    }

    /// Prepares the data directory for a planned start of the binary `digest`, and returns the
    /// number of writes lost.
    ///
    /// If `copy` is set, saves a copy of the data. Otherwise, if this is a rollback
    /// (`LaunchConfig::Previous`), restores that binary's copy.
    pub fn prepare_data(
        &mut self,
        digest: Digest,
        launch_config: LaunchConfig,
        copy: Option<&DataCopy>,
    ) -> u64 {
        if self.model.running.is_some() {
            return 0;
        }
        match copy {
            Some(&DataCopy {
                binary: copied_binary,
                plan,
                ..
            }) => {
                let is_same_copy =
                    |saved: &DataDirCopy| saved.plan == plan && saved.binary == copied_binary;
                if !self.copies.iter().any(is_same_copy) {
                    // Keep one copy per binary, and at most two including the new one.
                    self.copies.retain(|saved| saved.binary != copied_binary);
                    let surplus = self.copies.len().saturating_sub(1);
                    self.copies.drain(..surplus);
                    let (data_format, writes) = (self.data_format, self.writes);
                    self.copies.push(DataDirCopy {
                        plan,
                        binary: copied_binary,
                        data_format,
                        writes,
                    });
                }
            }
            None if matches!(launch_config, LaunchConfig::Previous { .. }) => {
                if let Some(index) = self.copies.iter().position(|saved| saved.binary == digest) {
                    let saved = self.copies.remove(index);
                    self.data_format = saved.data_format;
                    let writes_before = std::mem::replace(&mut self.writes, saved.writes);
                    return writes_before.saturating_sub(saved.writes);
                }
            }
            None => {}
        }
        0
    }

    pub fn is_healthy(&self, now_ms: u64) -> bool {
        self.model
            .running
            .as_ref()
            .is_some_and(|process| process.is_healthy(now_ms))
    }

    pub fn responds(&self, now_ms: u64) -> bool {
        self.model
            .running
            .as_ref()
            .is_some_and(|process| process.responds(now_ms))
    }

    /// Whether the database's port is open, even if the process hangs.
    pub fn is_listening(&self, now_ms: u64) -> bool {
        let process = self.model.running.as_ref();
        process.is_some_and(|it| !it.stopping && now_ms >= it.started_ms + WARM_UP_MS)
    }

    /// Returns whether the database is healthy and visible to its peers.
    pub fn is_seen_by_peers(&self, now_ms: u64) -> bool {
        let is_visible = |process: &Process| {
            process.works(now_ms) && now_ms >= process.started_ms + process.peer_delay_ms()
        };
        self.model.running.as_ref().is_some_and(is_visible)
    }

    /// Returns whether the database takes client traffic: it is healthy, ready and not drained.
    pub fn serves(&self, now_ms: u64) -> bool {
        self.is_healthy(now_ms) && self.ready && !self.model.drained
    }

    /// Discards the state in memory. Files survive.
    pub fn power_off(&mut self) {
        self.disturbed.insert(self.model.installed);
        self.model.running = None;
        self.ready = false;
        self.manager_restarts = 0;
        self.model.drained = false;
        self.data.fence = None;
    }
}
