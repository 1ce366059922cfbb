//! Derives a round's parameters from its number: the release, the fault, its step and target, and
//! whether the update is rolled back afterwards.

use std::fmt;

use aegis_updates_core::plans::progress::Step;

/// SplitMix64 (Steele, Lea and Flood 2014), the only source of randomness in a round.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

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
pub enum Kind {
    Sound,
    SlowHealth,
    CrashAtStart,
    HangAtStart,
    DiesSoon,
    WrongVersion,
    NeverHealthy,
    Flapping,
    /// Runs normally but ignores SIGTERM, which affects the rollback.
    IgnoreTerm,
    OriginShort,
    OriginMissing,
    OriginOther,
}

/// The fault that a round injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    KillDaemon,
    KillDatabase,
    Freeze,
    FreezeTwo,
    /// Two daemons are frozen for longer than the grace period, which aborts the plan.
    LoseQuorum,
    CutOff,
    CutOneWay,
    CutPair,
    Delay,
    Loss,
    SickHealth,
    FlipStaged,
    Descriptors,
    Wiped,
    Stall,
    ReadOnly,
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
pub enum Whose {
    InHand,
    Leader,
    Other,
}

/// The parameters of one round.
#[derive(Debug, Clone)]
pub struct Script {
    pub seed: u64,
    pub release: Kind,
    pub trouble: Trouble,
    pub step: Step,
    /// How many nodes pass the step before the fault is injected.
    pub passed: u64,
    pub whose: Whose,
    /// Whether to roll back the plan after it completes.
    pub back: bool,
    /// Whether clients connect through HAProxy, if it is installed. Never set in the rounds that CI
    /// runs.
    pub haproxy: bool,
    /// Whether the plan needs two approvals, and runs alongside state snapshots and cache
    /// invalidations.
    pub maintained: bool,
    /// Whether the release has a point of no return, so that its rollback must be rejected.
    pub irreversible: bool,
}

pub const BAD: [Kind; 11] = [
    Kind::SlowHealth,
    Kind::CrashAtStart,
    Kind::HangAtStart,
    Kind::DiesSoon,
    Kind::WrongVersion,
    Kind::NeverHealthy,
    Kind::Flapping,
    Kind::OriginShort,
    Kind::OriginMissing,
    Kind::OriginOther,
    Kind::IgnoreTerm,
];
pub const TROUBLES: [Trouble; 22] = [
    Trouble::KillDaemon,
    Trouble::Freeze,
    Trouble::KillDatabase,
    Trouble::CutOff,
    Trouble::FreezeTwo,
    Trouble::CutOneWay,
    Trouble::SickHealth,
    Trouble::CutPair,
    Trouble::Delay,
    Trouble::Wiped,
    Trouble::FlipStaged,
    Trouble::Loss,
    Trouble::Descriptors,
    Trouble::LoseQuorum,
    Trouble::Stall,
    Trouble::ReadOnly,
    Trouble::Clock,
    Trouble::Added,
    Trouble::OldId,
    Trouble::Removed,
    Trouble::KillSupervisor,
    Trouble::KillAllOfOurs,
];

impl Script {
    /// Consecutive seeds cover every pair of fault and step, because 22 faults and 9 steps are
    /// coprime.
    pub fn of(seed: u64) -> Self {
        let troubles = TROUBLES.len() as u64;
        let steps = Step::OF_ROLL.len() as u64;
        let trouble = TROUBLES[(seed % troubles) as usize];
        let step = Step::OF_ROLL[((4 + seed) % steps) as usize];
        let mut random = Random::new(seed);
        let release = if random.below(100) < 55 {
            Kind::Sound
        } else {
            BAD[random.below(BAD.len() as u64) as usize]
        };
        let whose = match random.below(3) {
            0 => Whose::InHand,
            1 => Whose::Leader,
            _ => Whose::Other,
        };
        // A bad release gets no further than the first node, and all nodes stage at the same time.
        let passed = match random.below(3) {
            passed if release.is_sound() && step != Step::Staging => passed,
            _ => 0,
        };
        let back = random.below(100) < 70;
        let back = (release == Kind::IgnoreTerm || back) && trouble.keeps_backups();
        // A state snapshot's write fence would reject the creation of the join token.
        let joins = matches!(trouble, Trouble::Added | Trouble::OldId | Trouble::Removed);
        let ends_well = release == Kind::Sound && !trouble.may_fail_plan();
        Self {
            seed,
            release,
            trouble,
            step,
            passed,
            whose,
            back,
            haproxy: seed % 5 == 4,
            maintained: seed % 4 == 3 && !joins,
            irreversible: seed % 7 == 5 && back && ends_well && !joins,
        }
    }
}

impl Kind {
    /// Returns the reference node's name for the fault, or `None` if the binary itself is good.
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

    pub const fn is_sound(self) -> bool {
        matches!(self, Self::Sound | Self::SlowHealth | Self::IgnoreTerm)
    }

    /// Whether the database exits after it has started to serve clients.
    pub const fn harms_clients(self) -> bool {
        matches!(self, Self::DiesSoon)
    }
}

impl Trouble {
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
            self.trouble.name(),
            self.whose,
            self.step,
            self.passed + 1,
            if self.maintained { ", maintained" } else { "" },
            if self.irreversible {
                ", irreversible"
            } else {
                ""
            },
            if self.back { ", then back" } else { "" },
            if self.haproxy { ", behind HAProxy" } else { "" }
        )
    }
}
