//! Derives the parameters of one randomized fault-injection test (a round) from its seed: the
//! release to update to, the fault, the update step and the host at which to inject it, and whether
//! the update is rolled back afterwards.

use std::fmt;

use aegis_updates_model::plans::progress::Step;

/// SplitMix64 (Steele, Lea and Flood 2014), the only source of randomness in a round.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next random number in `0..bound`.
    pub const fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

/// How the release behaves, or how the origin serves it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReleaseKind {
    /// A good release.
    Sound,
    SlowHealth,
    CrashAtStart,
    HangAtStart,
    /// Exits shortly after it starts serving.
    DiesSoon,
    WrongVersion,
    NeverHealthy,
    /// Alternates between healthy and unhealthy.
    Flapping,
    /// Runs normally but ignores SIGTERM, which affects the rollback.
    IgnoreTerm,
    /// The origin serves a truncated file.
    OriginShort,
    /// The origin does not have the file.
    OriginMissing,
    /// The origin serves a file with one flipped bit.
    OriginOther,
}

/// The fault that a round injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    KillDaemon,
    KillDatabase,
    /// One daemon is suspended with SIGSTOP.
    Freeze,
    /// Two daemons are frozen for less than the quorum-loss grace period.
    FreezeTwo,
    /// Two daemons are frozen for longer than the grace period, which aborts the plan.
    LoseQuorum,
    /// The target is partitioned from both other members.
    CutOff,
    /// Traffic from the target to the other members is blocked.
    CutOneWay,
    /// The target is partitioned from one other member.
    CutPair,
    /// All links between members are delayed.
    Delay,
    /// All connections between members are closed repeatedly.
    Loss,
    /// The database reports unhealthy for a while.
    SickHealth,
    /// One bit of the staged binary is flipped.
    FlipStaged,
    /// The daemon runs short of file descriptors.
    Descriptors,
    /// The daemon is started without its data directory.
    Wiped,
    /// The daemon's disk syncs are slow.
    Stall,
    /// The daemon's data directory is read-only.
    ReadOnly,
    /// The daemon's wall clock jumps.
    Clock,
    /// An extra host joins, and leaves after the plans have ended.
    Added,
    /// A removed host starts with its old data directory.
    OldId,
    /// A host is removed, and joins as a new member.
    Removed,
    /// The database's supervisor is killed, and a new one must replace it.
    KillSupervisor,
    /// The daemon and the supervisor are both killed, as by `killall` or the OOM killer.
    KillAllOfOurs,
}

/// The host that the fault targets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultTarget {
    /// The node being updated.
    Updating,
    Leader,
    /// A node other than the one being updated.
    Other,
}

/// The parameters of one round.
#[derive(Debug, Clone)]
pub struct Script {
    pub seed: u64,
    pub release: ReleaseKind,
    pub fault: FaultKind,
    /// The step of a node's update, such as draining, at which the fault is injected.
    pub step: Step,
    /// How many nodes pass the step before the fault is injected.
    pub nodes_before_fault: u64,
    pub target: FaultTarget,
    /// Whether to roll back the plan after it completes.
    pub roll_back: bool,
    /// Whether clients connect through HAProxy. Never set in the rounds that CI
    /// runs.
    pub haproxy: bool,
    /// Whether the plan needs two approvals, and runs while other requests take snapshots of the
    /// cluster state and invalidate cached values.
    pub with_background_activity: bool,
    /// Whether the release has a point of no return, so that its rollback must be rejected.
    pub irreversible: bool,
}

pub const FAULTY_RELEASES: [ReleaseKind; 11] = [
    ReleaseKind::SlowHealth,
    ReleaseKind::CrashAtStart,
    ReleaseKind::HangAtStart,
    ReleaseKind::DiesSoon,
    ReleaseKind::WrongVersion,
    ReleaseKind::NeverHealthy,
    ReleaseKind::Flapping,
    ReleaseKind::OriginShort,
    ReleaseKind::OriginMissing,
    ReleaseKind::OriginOther,
    ReleaseKind::IgnoreTerm,
];
pub const FAULT_KINDS: [FaultKind; 22] = [
    FaultKind::KillDaemon,
    FaultKind::Freeze,
    FaultKind::KillDatabase,
    FaultKind::CutOff,
    FaultKind::FreezeTwo,
    FaultKind::CutOneWay,
    FaultKind::SickHealth,
    FaultKind::CutPair,
    FaultKind::Delay,
    FaultKind::Wiped,
    FaultKind::FlipStaged,
    FaultKind::Loss,
    FaultKind::Descriptors,
    FaultKind::LoseQuorum,
    FaultKind::Stall,
    FaultKind::ReadOnly,
    FaultKind::Clock,
    FaultKind::Added,
    FaultKind::OldId,
    FaultKind::Removed,
    FaultKind::KillSupervisor,
    FaultKind::KillAllOfOurs,
];

impl Script {
    /// Consecutive seeds cover every pair of fault and step, because 22 faults and 9 steps are
    /// coprime.
    pub fn from_seed(seed: u64) -> Self {
        let fault_count = FAULT_KINDS.len() as u64;
        let step_count = Step::UPDATE_STEPS.len() as u64;
        let fault = FAULT_KINDS[(seed % fault_count) as usize];
        // The offset only shifts which step each seed gets.
        let step = Step::UPDATE_STEPS[((4 + seed) % step_count) as usize];
        let mut random = Random::new(seed);
        let release = if random.below(100) < 55 {
            ReleaseKind::Sound
        } else {
            FAULTY_RELEASES[random.below(FAULTY_RELEASES.len() as u64) as usize]
        };
        let target = match random.below(3) {
            0 => FaultTarget::Updating,
            1 => FaultTarget::Leader,
            _ => FaultTarget::Other,
        };
        // A bad release gets no further than the first node, and all nodes stage at the same time.
        let nodes_before_fault = match random.below(3) {
            nodes_before_fault if release.is_sound() && step != Step::Staging => nodes_before_fault,
            _ => 0,
        };
        let roll_back = random.below(100) < 70;
        let roll_back = (release == ReleaseKind::IgnoreTerm || roll_back) && fault.keeps_backups();
        // These faults create a join token, which the cluster rejects while a background state
        // snapshot blocks writes.
        let host_joins = matches!(
            fault,
            FaultKind::Added | FaultKind::OldId | FaultKind::Removed
        );
        let should_complete = release == ReleaseKind::Sound && !fault.may_fail_plan();
        Self {
            seed,
            release,
            fault,
            step,
            nodes_before_fault,
            target,
            roll_back,
            // The coprime moduli 5, 4 and 7 make these three options vary independently.
            haproxy: seed % 5 == 4,
            with_background_activity: seed % 4 == 3 && !host_joins,
            irreversible: seed % 7 == 5 && roll_back && should_complete && !host_joins,
        }
    }
}

impl ReleaseKind {
    /// Returns the name of the fault to build into the reference node, or `None` if the binary
    /// itself is good.
    pub const fn fault(self) -> Option<&'static str> {
        match self {
            Self::SlowHealth => Some("slow-health=500"),
            Self::CrashAtStart => Some("crash-at-start"),
            Self::HangAtStart => Some("hang-at-start"),
            Self::DiesSoon => Some("exit-after=1500"),
            Self::WrongVersion => Some("wrong-version=0.0.9"),
            Self::NeverHealthy => Some("never-healthy"),
            Self::Flapping => Some("flapping=300"),
            Self::IgnoreTerm => Some("ignore-term"),
            Self::Sound | Self::OriginShort | Self::OriginMissing | Self::OriginOther => None,
        }
    }

    /// Whether an update to this release should succeed.
    pub const fn is_sound(self) -> bool {
        matches!(self, Self::Sound | Self::SlowHealth | Self::IgnoreTerm)
    }

    /// Whether the database exits after it has started to serve clients.
    pub const fn harms_clients(self) -> bool {
        matches!(self, Self::DiesSoon)
    }
}

impl FaultKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::KillDaemon => "kill_daemon",
            Self::KillDatabase => "kill_database",
            Self::Freeze => "freeze",
            Self::FreezeTwo => "freeze_two",
            Self::LoseQuorum => "lose_quorum",
            Self::CutOff => "cut_off",
            Self::CutOneWay => "cut_one_way",
            Self::CutPair => "cut_pair",
            Self::Delay => "delay",
            Self::Loss => "loss",
            Self::SickHealth => "sick_health",
            Self::FlipStaged => "flip_staged",
            Self::Descriptors => "descriptors",
            Self::Wiped => "wiped",
            Self::Stall => "stall",
            Self::ReadOnly => "read_only",
            Self::Clock => "clock",
            Self::Added => "added",
            Self::OldId => "old_id",
            Self::Removed => "removed",
            Self::KillSupervisor => "kill_supervisor",
            Self::KillAllOfOurs => "kill_all_of_ours",
        }
    }

    /// Whether all hosts keep their previous binary. A host that rejoins loses it, and cannot roll
    /// back.
    pub const fn keeps_backups(self) -> bool {
        !matches!(self, Self::OldId | Self::Removed)
    }

    /// Whether this fault may fail a plan even if its release is good.
    pub const fn may_fail_plan(self) -> bool {
        matches!(
            self,
            Self::KillDatabase
                | Self::LoseQuorum
                | Self::SickHealth
                | Self::FlipStaged
                | Self::Descriptors
                | Self::ReadOnly
        )
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "round {}: {:?}, {} of {:?} at {} of node {}{}{}{}{}",
            self.seed,
            self.release,
            self.fault.name(),
            self.target,
            self.step,
            self.nodes_before_fault + 1,
            if self.with_background_activity {
                ", with background activity"
            } else {
                ""
            },
            if self.irreversible {
                ", irreversible"
            } else {
                ""
            },
            if self.roll_back {
                ", then rollback"
            } else {
                ""
            },
            if self.haproxy { ", behind HAProxy" } else { "" }
        )
    }
}
