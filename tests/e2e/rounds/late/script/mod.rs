//! The choices that a seed makes for one round.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Host | systemd, PM2 or the built-in supervisor. One node, or two that replicate. The restart delay. The failing node may lack `--data-dir` |
//! | Clients | They write every model throughout. In some rounds they use no secrets |
//! | Failure | The release keeps crashing, crashes once or hangs. Its first crash may empty or tear a file |
//! | Moment | Each of [`MOMENTS`] in turn |
//! | Plan | Each value of `--on-node-failure` |
//!
//! Of ten consecutive seeds, three combine these choices freely. The others each have one of the
//! [`SITUATIONS`], which a free combination would reach too rarely.

mod situations;

use std::fmt;
use std::time::Duration;

use aegis_updates_testbed::simulation::random::Random;

use self::situations::SITUATIONS;
use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::pick;
use crate::rounds::hosts::script::Manager;

/// The number of seeds after which the situations repeat.
const CYCLE: usize = 10;
const MANAGERS: [Manager; 3] = [Manager::Supervisor, Manager::Systemd, Manager::Pm2];
const MOMENTS: [Moment; 10] = [
    Moment::OwnLoss,
    Moment::LaterTurn,
    Moment::OperatorPause,
    Moment::OtherLoss,
    Moment::Canary,
    Moment::OperatorPauseAfterLoss,
    Moment::Soak,
    Moment::FailingStatements,
    Moment::Soak,
    Moment::Soak,
];
/// The lengths of the three lists have no common divisor, so every combination occurs.
const FAILURES: [(Failure, Storage); 7] = [
    (Failure::KeepsCrashing, Storage::Damaged),
    (Failure::KeepsCrashing, Storage::Intact),
    (Failure::Hangs, Storage::Any),
    (Failure::CrashesOnce, Storage::Damaged),
    (Failure::KeepsCrashing, Storage::Damaged),
    (Failure::CrashesOnce, Storage::Any),
    (Failure::KeepsCrashing, Storage::Memory),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Storage {
    Intact,
    Damaged,
    Memory,
    /// `Intact` or `Memory`.
    Any,
}

#[derive(Debug, Clone)]
pub struct Script {
    pub seed: u64,
    pub manager: Manager,
    pub nodes: usize,
    /// The built-in supervisor has its own delays.
    pub restart_delay: Duration,
    /// The failing node has no `--data-dir`. It gets its first records once it runs the release,
    /// so that the roll needs no consent to their loss.
    pub is_in_memory: bool,
    pub uses_secrets: bool,
    pub on_node_failure: &'static str,
    pub moment: Moment,
    pub failure: Failure,
    /// How long each later process of the release runs before it fails too.
    pub uptime: Duration,
    pub damage: Option<Damage>,
    /// Before the release fails, the host's disk is full for a while, and the daemon exits.
    pub fills_disk: bool,
}

/// The state of the plan when the release fails on the first updated node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    Soak,
    /// The second node is being updated.
    LaterTurn,
    /// Paused, because one crash has lost data on this node.
    OwnLoss,
    /// Paused, because one crash has lost data on the other node.
    OtherLoss,
    FailingStatements,
    Canary,
    OperatorPause,
    /// Like `OwnLoss`, and then the operator has run `plan pause`.
    OperatorPauseAfterLoss,
    /// The plan has completed.
    AfterPlan,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    KeepsCrashing,
    CrashesOnce,
    /// The process does not respond, but obeys its stop signal.
    Hangs,
    /// Only SIGKILL ends the process.
    Deadlocks,
    /// The release is good, and the operator stops it through its process manager.
    OperatorStop,
}

/// The state in which the first crash leaves a dataset's file.
#[derive(Debug, Clone, Copy)]
pub struct Damage {
    pub dataset: Dataset,
    pub remainder: Remainder,
    pub afterwards: Afterwards,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remainder {
    Nothing,
    Half,
    /// The clients have deleted every record, so the file is valid and nothing is lost.
    NoRecords,
}

/// What the clients make the next process do with that file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Afterwards {
    Untouched,
    /// They go on writing records.
    Refilled,
    /// They add one record and delete it, which leaves a valid file without records.
    RewrittenEmpty,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let cycle = seed as usize / CYCLE;
        let position = seed as usize % CYCLE;
        if let Some(situation) = SITUATIONS.get(position) {
            return situation.script(seed, cycle, random);
        }
        let combinations_per_cycle = CYCLE - SITUATIONS.len();
        let index = cycle * combinations_per_cycle + position - SITUATIONS.len();
        Self::combination(seed, index, random)
    }

    /// Returns the combination of manager, moment and failure that has this index.
    fn combination(seed: u64, index: usize, random: &mut Random) -> Self {
        let moment = MOMENTS[index % MOMENTS.len()];
        let needs_peer = matches!(
            moment,
            Moment::LaterTurn | Moment::OtherLoss | Moment::Canary
        );
        let (failure, storage) = FAILURES[index % FAILURES.len()];
        let failure = match failure {
            // A second crash within a minute already makes the node unhealthy.
            Failure::CrashesOnce if moment.follows_own_crash() => Failure::KeepsCrashing,
            failure => failure,
        };
        let is_in_memory =
            storage == Storage::Memory || (storage == Storage::Any && random.percent(30));
        let datasets = [
            Dataset::Keys,
            Dataset::Documents,
            Dataset::Orders,
            Dataset::Graph,
        ];
        let damage = Damage {
            dataset: pick(random, &datasets),
            remainder: pick(random, &[Remainder::Nothing, Remainder::Half]),
            afterwards: if random.percent(40) {
                Afterwards::Refilled
            } else {
                Afterwards::Untouched
            },
        };
        // With `pause`, a plan that is already paused would show nothing new.
        let on_node_failure =
            if matches!(moment, Moment::Soak | Moment::LaterTurn) && random.percent(15) {
                "pause"
            } else {
                pick(random, &["rollback-node", "rollback-node", "rollback-all"])
            };
        Self {
            seed,
            manager: MANAGERS[index % MANAGERS.len()],
            nodes: if needs_peer || random.percent(40) {
                2
            } else {
                1
            },
            restart_delay: Duration::from_millis(pick(random, &[100, 1_000, 2_000])),
            is_in_memory,
            uses_secrets: moment.follows_loss() || random.percent(70),
            on_node_failure,
            moment,
            failure,
            uptime: Duration::from_millis(random.between(2_500, 5_000)),
            damage: (storage == Storage::Damaged).then_some(damage),
            fills_disk: false,
        }
    }

    /// Returns the node on which the release fails. The first node leads, so it is updated last.
    pub fn failing_node(&self) -> usize {
        self.nodes - 1
    }

    pub fn has_data_dir(&self, node: usize) -> bool {
        !(self.is_in_memory && node == self.failing_node())
    }

    pub fn datasets(&self) -> Vec<Dataset> {
        let mut datasets = vec![
            Dataset::Jobs,
            Dataset::Keys,
            Dataset::Documents,
            Dataset::Graph,
            Dataset::Edges,
            Dataset::TimeSeries,
            Dataset::Roles,
            Dataset::Consent,
        ];
        // Replicated rows would reach a node without a data directory before its update.
        datasets.extend((!self.is_in_memory).then_some(Dataset::Orders));
        datasets.extend(self.uses_secrets.then_some(Dataset::Secrets));
        datasets
    }

    /// Whether the operator has asked the plan not to roll back automatically.
    pub fn forbids_rollback(&self) -> bool {
        self.on_node_failure == "pause" || self.moment.is_operators_pause()
    }
}

impl Moment {
    pub fn follows_loss(self) -> bool {
        self.follows_own_crash() || self == Self::OtherLoss
    }

    fn follows_own_crash(self) -> bool {
        matches!(self, Self::OwnLoss | Self::OperatorPauseAfterLoss)
    }

    pub fn is_operators_pause(self) -> bool {
        matches!(self, Self::OperatorPause | Self::OperatorPauseAfterLoss)
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            manager,
            nodes,
            restart_delay,
            on_node_failure,
            moment,
            failure,
            ..
        } = self;
        write!(
            f,
            "{failure:?} at {moment:?}, {manager:?}, nodes {nodes}, restart delay {restart_delay:?}, {on_node_failure}"
        )?;
        if self.is_in_memory {
            f.write_str(", in memory")?;
        }
        if !self.uses_secrets {
            f.write_str(", no secrets")?;
        }
        if self.fills_disk {
            f.write_str(", full disk")?;
        }
        self.damage
            .map_or(Ok(()), |damage| write!(f, ", {damage:?}"))
    }
}
