//! The choices that a seed makes for one round.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Cluster | One or three nodes. No login, or a login that the daemons do or do not have. Every third seed has three replicating nodes |
//! | Hosts | A shared loopback, or their own addresses behind a default-deny firewall. ext4 or XFS. With one node, less free space than data |
//! | Data | A second database, ageing points, a key with a TTL, a transit key, unsaved records, and files from an old crash or owned by root. With one node, a table above 100,000 rows and 200 secrets |
//! | Clients | Concurrent, and following or ignoring the readiness probe. Each uses new connections from its own or a peer's address, a pooled connection, or nginx with one upstream. They retry only after a 401. Slow uploads, long statements, and `/admin/compress` on 0.3.0 |
//! | Release | Good, crashes at its start or later, damages or drops a model, alters values, or reports the wrong version |
//! | Faults | None for even seeds. Otherwise one or two: a stalled database, partitioned daemons, a full disk, a changed login, or a killed daemon, helper or listener. Some outlast the listener's lease or the verify deadline |
//! | Operator | Runs commands such as `rollback` and `node retry` at random, then follows the printed advice, preferring advice that accepts no loss |

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;

use super::dataset::Dataset;
use super::workload::CLIENTS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Random,
    /// A good release is rolled and rolled back under deletes and direct clients, without faults.
    Good,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    Disabled,
    /// The daemons have the login in `database.credentials_file`.
    Configured,
    NotConfigured,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileSystem {
    Ext4,
    Xfs,
}

/// A property of the data, the clients or the hosts. None is a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    SecondDatabase,
    LargeTable,
    AgeingPoints,
    ExpiringKeys,
    ManySecrets,
    TransitKey,
    ShieldAndStreams,
    /// Empty and truncated files from an old crash.
    StrayFiles,
    /// The database has its own user, and root has left files in its directory.
    RootFiles,
    /// Clients write to a node even while it is out of rotation.
    DirectClients,
    /// Documents change after the roll starts, so a rollback must convert them.
    DocumentsChange,
    SlowUploads,
    LongStatements,
    /// A client uses the route that only the new version has.
    CompressedSeries,
    /// Each host has its own address and a default-deny firewall. Otherwise, all share loopback.
    Firewall,
    /// The disk has less free space than data, until the first roll has ended.
    LittleSpace,
}

/// Each feature's chance in percent with one node, and with three. The costly ones do not depend
/// on peers.
const FEATURES: [(Feature, u64, u64); 16] = [
    (Feature::SecondDatabase, 60, 60),
    (Feature::LargeTable, 12, 0),
    (Feature::AgeingPoints, 25, 10),
    (Feature::ExpiringKeys, 30, 30),
    (Feature::ManySecrets, 15, 0),
    (Feature::TransitKey, 10, 5),
    (Feature::ShieldAndStreams, 40, 40),
    (Feature::StrayFiles, 25, 15),
    (Feature::RootFiles, 25, 15),
    (Feature::DirectClients, 60, 60),
    (Feature::DocumentsChange, 70, 70),
    (Feature::SlowUploads, 25, 15),
    (Feature::LongStatements, 25, 10),
    (Feature::CompressedSeries, 25, 5),
    (Feature::Firewall, 50, 70),
    (Feature::LittleSpace, 15, 0),
];

/// A reason why the live database holds records that it does not read back from its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsaved {
    RenamedTable,
    StaleGraph,
    GarbledGraph,
    /// Aegis stops saving consent records once one has a custom purpose.
    CustomPurpose,
}

/// Where a release misbehaves. A release that does so only on live nodes passes its rehearsal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    Everywhere,
    LiveOnly,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    Good,
    CrashesAtStart(Reach),
    /// Exits on one node after it has served clients, and never starts again on any node.
    CrashesLater(Moment, Reach),
    /// Overwrites the dataset's files at every start.
    Damages(Dataset, Reach),
    /// Deletes the dataset's files at every start.
    Drops(Dataset, Reach),
    DamagesAndExits(Dataset),
    /// Changes values at every start, and keeps the number of records.
    Alters(Dataset),
    WrongVersion,
}

impl Release {
    pub fn damages(self, model: &str) -> bool {
        match self {
            Self::Damages(dataset, _)
            | Self::Drops(dataset, _)
            | Self::DamagesAndExits(dataset)
            | Self::Alters(dataset) => dataset.model() == model,
            _ => false,
        }
    }
}

/// A point in a round that is visible from outside. If the round skips it, the next one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    RollStarted,
    /// A node has left the rotation.
    Drained,
    /// A node serves on the new release.
    Soak,
    RollEnded,
    /// A node is out of rotation after the roll has ended.
    Recovery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    Stall,
    Partition,
    FullDisk,
    /// Changes the password, or creates the first user.
    ChangedLogin,
    KilledDaemon,
    KilledHelper,
    KilledListener,
}

#[derive(Debug, Clone, Copy)]
pub struct Fault {
    pub kind: FaultKind,
    pub moment: Moment,
    pub delay: Duration,
    pub duration: Duration,
}

/// A command that the operator runs without being advised to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Rollback,
    RollbackWithoutRehearsal,
    RetryNode,
    Restart,
    RollInstead,
    CancelPlan,
}

#[derive(Debug, Clone)]
pub struct Script {
    pub seed: u64,
    pub nodes: usize,
    pub login: Login,
    pub file_system: FileSystem,
    pub features: BTreeSet<Feature>,
    pub unsaved: Option<Unsaved>,
    pub release: Release,
    pub on_node_failure: &'static str,
    pub faults: Vec<Fault>,
    /// A command that the operator runs during the roll.
    pub interruption: Option<(Moment, Action)>,
    /// The commands that the operator runs after the roll.
    pub actions: Vec<Action>,
    /// Whether the operator repeats a refused action with the flag that the refusal names.
    pub insists: bool,
}

impl Script {
    /// Every third seed replicates, and every second one has faults.
    pub fn new(mode: Mode, seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let logins = [
            Login::Configured,
            Login::NotConfigured,
            Login::Configured,
            Login::Disabled,
            Login::Disabled,
        ];
        let (nodes, login) = if seed.is_multiple_of(3) {
            (3, Login::Disabled)
        } else if random.percent(10) {
            (3, pick(random, &logins[..3]))
        } else {
            (1, pick(random, &logins))
        };
        let features = FEATURES
            .into_iter()
            .filter_map(|(feature, alone, with_peers)| {
                random
                    .percent(if nodes == 1 { alone } else { with_peers })
                    .then_some(feature)
            });
        let mut script = Self {
            seed,
            nodes,
            login,
            features: features.collect(),
            file_system: pick(random, &[FileSystem::Ext4, FileSystem::Xfs]),
            unsaved: None,
            release: Release::Good,
            on_node_failure: "rollback-node",
            faults: Vec::new(),
            interruption: None,
            actions: vec![Action::Rollback],
            insists: true,
        };
        match mode {
            Mode::Good => script.features.extend([Feature::DirectClients]),
            Mode::Random => script.add_trouble(random),
        }
        if !script.uses_secrets() {
            script
                .features
                .retain(|feature| !matches!(feature, Feature::ManySecrets | Feature::TransitKey));
        }
        script
    }

    fn add_trouble(&mut self, random: &mut Random) {
        let policies = [
            "rollback-node",
            "rollback-node",
            "rollback-all",
            "pause",
            "pause",
        ];
        let interruption = (
            pick(random, &[Moment::Drained, Moment::Soak]),
            pick(
                random,
                &[Action::Rollback, Action::RollInstead, Action::CancelPlan],
            ),
        );
        self.release = choose_release(random, self);
        self.on_node_failure = pick(random, &policies);
        self.interruption = random.percent(15).then_some(interruption);
        self.actions = (0..random.between(0, 2))
            .map(|_| choose_action(random))
            .collect();
        self.insists = random.percent(60);
        if !self.seed.is_multiple_of(2) {
            self.faults = choose_faults(random, self);
        } else if self.replicates() {
            // Only these rounds judge the requests that the listener holds.
            self.features.insert(Feature::DirectClients);
        }
        // Without a login, no updater can see what the live database holds.
        let is_visible =
            self.login != Login::NotConfigured && !self.has_fault(FaultKind::ChangedLogin);
        if is_visible && self.release == Release::Good && random.percent(30) {
            let causes = [
                Unsaved::RenamedTable,
                Unsaved::StaleGraph,
                Unsaved::GarbledGraph,
                Unsaved::CustomPurpose,
            ];
            self.unsaved = Some(causes[self.seed as usize % causes.len()]);
        }
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub fn datasets(&self) -> Vec<Dataset> {
        let mut datasets = vec![
            Dataset::Orders,
            Dataset::Jobs,
            Dataset::Keys,
            Dataset::Documents,
            Dataset::Graph,
            Dataset::Edges,
            Dataset::TimeSeries,
            Dataset::Roles,
            Dataset::Consent,
            Dataset::Settings,
        ];
        let optional = [
            (Dataset::Shop, self.has(Feature::SecondDatabase)),
            (Dataset::Accounts, self.has(Feature::SecondDatabase)),
            (Dataset::Archive, self.has(Feature::LargeTable)),
            (Dataset::Renamed, self.is_unsaved(Dataset::Renamed)),
            (Dataset::Readings, self.has(Feature::CompressedSeries)),
            (Dataset::Secrets, self.uses_secrets()),
            (Dataset::Certificates, self.has(Feature::ManySecrets)),
            (Dataset::Users, self.login != Login::Disabled),
        ];
        datasets.extend(
            optional
                .into_iter()
                .filter_map(|(dataset, is_used)| is_used.then_some(dataset)),
        );
        datasets
    }

    /// Whether clients write to the dataset after the roll starts.
    pub fn changes(&self, dataset: Dataset) -> bool {
        CLIENTS
            .iter()
            .any(|(datasets, _)| datasets.contains(&dataset))
            && self.datasets().contains(&dataset)
            && !self.is_unsaved(dataset)
            && (dataset != Dataset::Documents || self.has(Feature::DocumentsChange))
    }

    pub fn is_unsaved(&self, dataset: Dataset) -> bool {
        self.unsaved.is_some_and(|cause| match cause {
            Unsaved::RenamedTable => dataset == Dataset::Renamed,
            Unsaved::StaleGraph | Unsaved::GarbledGraph => dataset.model() == "graph",
            Unsaved::CustomPurpose => dataset == Dataset::Consent,
        })
    }

    pub fn has_fault(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Whether clients store secrets. They do unless the daemons need a login and never get one.
    pub fn uses_secrets(&self) -> bool {
        match self.login {
            Login::Configured => true,
            Login::Disabled => !self.has_fault(FaultKind::ChangedLogin),
            Login::NotConfigured => false,
        }
    }

    /// Whether Aegis replicates SQL. With a login, the peers reject each other's requests.
    pub fn replicates(&self) -> bool {
        self.nodes > 1 && self.login == Login::Disabled
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self
            .faults
            .iter()
            .map(|fault| (fault.kind, fault.moment, fault.duration));
        write!(
            f,
            "nodes={} login={:?} disk={:?} features={:?} unsaved={:?} release={:?} \
             on_node_failure={} faults={:?} interruption={:?} actions={:?} insists={}",
            self.nodes,
            self.login,
            self.file_system,
            self.features,
            self.unsaved,
            self.release,
            self.on_node_failure,
            Vec::from_iter(faults),
            self.interruption,
            self.actions,
            self.insists
        )
    }
}

pub fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    *random.pick(choices).unwrap()
}

fn choose_release(random: &mut Random, script: &Script) -> Release {
    if script.has(Feature::LargeTable) && random.percent(40) {
        return Release::Alters(Dataset::Archive);
    }
    if script.replicates() && random.percent(15) {
        return Release::CrashesLater(Moment::Soak, Reach::LiveOnly);
    }
    let mut datasets = script.datasets();
    datasets.retain(|dataset| !matches!(dataset.model(), "vault" | "users" | "other-files"));
    let dataset = pick(random, &datasets);
    let reach = pick(
        random,
        &[Reach::Everywhere, Reach::LiveOnly, Reach::LiveOnly],
    );
    match random.between(0, 16) {
        0 => Release::WrongVersion,
        1 => Release::Alters(pick(
            random,
            &[Dataset::Orders, Dataset::Keys, Dataset::Graph],
        )),
        2 => Release::CrashesAtStart(reach),
        3 => Release::CrashesLater(Moment::Soak, reach),
        4 => Release::CrashesLater(pick(random, &[Moment::Soak, Moment::RollEnded]), reach),
        5 => Release::Damages(dataset, reach),
        6 => Release::Drops(dataset, reach),
        7 | 8 => Release::DamagesAndExits(dataset),
        _ => Release::Good,
    }
}

fn choose_faults(random: &mut Random, script: &Script) -> Vec<Fault> {
    let mut kinds = vec![
        FaultKind::Stall,
        FaultKind::KilledDaemon,
        FaultKind::KilledHelper,
        FaultKind::KilledListener,
    ];
    if !script.has(Feature::LittleSpace) {
        kinds.push(FaultKind::FullDisk);
    }
    // A first user would end the replication.
    if !script.replicates() {
        kinds.push(FaultKind::ChangedLogin);
    }
    if script.nodes > 1 {
        kinds.extend([FaultKind::Partition; 2]);
    }
    let moments = [
        Moment::RollStarted,
        Moment::Drained,
        Moment::Drained,
        Moment::Soak,
        Moment::RollEnded,
        Moment::Recovery,
    ];
    let mut faults = Vec::new();
    for _ in 0..random.between(1, 2) {
        let kind = pick(random, &kinds);
        kinds.retain(|other| *other != kind);
        let seconds = match kind {
            // These have no duration. The time limits the search for a process.
            FaultKind::KilledHelper | FaultKind::KilledListener | FaultKind::ChangedLogin => 30,
            // Outlasts the two minutes of a verification and of a replayed write.
            _ if random.percent(5) => 125,
            // Outlasts the listener's lease, and the timeouts of a count and a stop.
            _ if random.percent(30) => random.between(33, 40),
            // Most partitions outlast the quorum-loss grace period of 10 s.
            FaultKind::Partition => random.between(8, 18),
            FaultKind::Stall | FaultKind::KilledDaemon => random.between(2, 7),
            _ => random.between(8, 14),
        };
        faults.push(Fault {
            kind,
            moment: pick(random, &moments),
            delay: Duration::from_millis(random.between(0, 2_000)),
            duration: Duration::from_secs(seconds),
        });
    }
    faults
}

fn choose_action(random: &mut Random) -> Action {
    let actions = [
        Action::Rollback,
        Action::Rollback,
        Action::Rollback,
        Action::RollbackWithoutRehearsal,
        Action::RetryNode,
        Action::RetryNode,
        Action::Restart,
        Action::RollInstead,
        Action::CancelPlan,
    ];
    pick(random, &actions)
}

#[test]
fn any_sixty_seeds_have_twenty_that_replicate_and_thirty_without_faults() {
    let scripts = Vec::from_iter((0..600).map(|seed| Script::new(Mode::Random, seed)));
    for batch in scripts.windows(60) {
        assert!(batch.iter().filter(|script| script.replicates()).count() >= 20);
        assert_eq!(
            batch
                .iter()
                .filter(|script| script.faults.is_empty())
                .count(),
            30
        );
    }
}
