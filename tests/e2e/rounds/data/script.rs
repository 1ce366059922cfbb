//! The choices that a seed makes for one round.

use std::fmt;
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;

use super::client::Dataset;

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
    CrashesLater(Moment),
    /// Overwrites the dataset's files at every start.
    Damages(Dataset, Reach),
    /// Deletes the dataset's files at every start.
    Drops(Dataset, Reach),
    DamagesAndExits(Dataset),
    WrongVersion,
}

impl Release {
    pub fn damaged_dataset(self) -> Option<Dataset> {
        match self {
            Self::Damages(dataset, _)
            | Self::Drops(dataset, _)
            | Self::DamagesAndExits(dataset) => Some(dataset),
            _ => None,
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
    pub mode: Mode,
    pub seed: u64,
    pub nodes: usize,
    pub login: Login,
    /// Whether some clients write to a node even while it is out of rotation.
    pub direct_clients: bool,
    /// Whether documents change after the roll starts. If so, a rollback must convert them.
    pub documents_change: bool,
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
    pub fn new(mode: Mode, seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let logins = [
            Login::Disabled,
            Login::Disabled,
            Login::Configured,
            Login::NotConfigured,
        ];
        let good = Self {
            mode,
            seed,
            nodes: if random.percent(40) { 3 } else { 1 },
            login: pick(random, &logins),
            direct_clients: true,
            documents_change: random.percent(60),
            release: Release::Good,
            on_node_failure: "rollback-node",
            faults: Vec::new(),
            interruption: None,
            actions: vec![Action::Rollback],
            insists: true,
        };
        if mode == Mode::Good {
            return good;
        }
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
        Self {
            direct_clients: random.percent(60),
            release: choose_release(random),
            on_node_failure: pick(random, &policies),
            faults: choose_faults(random, good.nodes),
            interruption: random.percent(20).then_some(interruption),
            actions: (0..random.between(0, 2))
                .map(|_| choose_action(random))
                .collect(),
            insists: random.percent(60),
            ..good
        }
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

    /// Whether a secret may be impossible to export. Its loss still needs consent or a report.
    pub fn may_lose_secrets(&self) -> bool {
        // These faults can let a direct client write between the export and the stop.
        let kills = [
            FaultKind::KilledDaemon,
            FaultKind::KilledHelper,
            FaultKind::KilledListener,
        ];
        matches!(self.release, Release::CrashesLater(_))
            || self.has_fault(FaultKind::ChangedLogin)
            || (self.direct_clients && kills.into_iter().any(|kind| self.has_fault(kind)))
    }

    /// Whether Aegis replicates SQL. With a login, the peers reject each other's requests.
    pub fn replicates(&self) -> bool {
        self.nodes > 1 && self.login == Login::Disabled
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = self.faults.iter().map(|fault| (fault.kind, fault.moment));
        write!(
            f,
            "nodes={} login={:?} direct_clients={} documents_change={} release={:?} \
             on_node_failure={} faults={:?} interruption={:?} actions={:?} insists={}",
            self.nodes,
            self.login,
            self.direct_clients,
            self.documents_change,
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

fn choose_release(random: &mut Random) -> Release {
    let dataset = pick(random, &Dataset::STORED);
    let reach = pick(
        random,
        &[Reach::Everywhere, Reach::LiveOnly, Reach::LiveOnly],
    );
    match random.between(0, 11) {
        0..=3 => Release::Good,
        4 => Release::CrashesAtStart(reach),
        5 => Release::CrashesLater(Moment::Soak),
        6 => Release::CrashesLater(pick(random, &[Moment::Soak, Moment::RollEnded])),
        7 => Release::Damages(dataset, reach),
        8 => Release::Drops(dataset, reach),
        9 | 10 => Release::DamagesAndExits(dataset),
        _ => Release::WrongVersion,
    }
}

fn choose_faults(random: &mut Random, nodes: usize) -> Vec<Fault> {
    let mut kinds = vec![
        FaultKind::Stall,
        FaultKind::FullDisk,
        FaultKind::ChangedLogin,
        FaultKind::KilledDaemon,
        FaultKind::KilledHelper,
    ];
    if nodes > 1 {
        kinds.extend([
            FaultKind::Partition,
            FaultKind::Partition,
            FaultKind::KilledListener,
        ]);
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
    for _ in 0..random.between(0, 2) {
        let kind = pick(random, &kinds);
        kinds.retain(|other| *other != kind);
        let seconds = match kind {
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
