//! The choices that a seed makes. The callers take turns, so each gets every row in 20 consecutive seeds.
//!
//! | Seeds | Steps | The database has users |
//! |---|---|---|
//! | 0 to 3 | A good roll, and its rollback | For every other caller |
//! | 4 to 7 | A good roll, and any maintenance | For the remaining callers |
//! | 8 to 11 | A good roll during which a node crashes | No |
//! | 12 to 15 | A bad roll, and any maintenance | For every other caller |
//! | 16 to 19 | A good roll, and a drain with a stop | No |
//!
//! The process manager, the set-up and the kind of maintenance are random.

use aegis_updates_testbed::simulation::random::Random;

use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::data::pick;

/// The host of the only voter. The caller runs there, and a plan updates its node last.
pub const FIRST: u16 = 1;
/// The host that is drained and rebooted.
pub const SECOND: u16 = 2;

const CALLERS: [Caller; 4] = [
    Caller::Script,
    Caller::Terminal,
    Caller::Http,
    Caller::Library,
];

#[derive(Debug)]
pub struct Script {
    pub caller: Caller,
    pub manager: Manager,
    pub set_up: SetUp,
    /// Aegis replicates SQL only without users.
    pub has_users: bool,
    pub steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    /// The command line with `--yes`, and without a terminal.
    Script,
    Terminal,
    Http,
    Library,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetUp {
    /// `adopt --set-up`.
    Guided,
    /// `adopt`, `cluster init` and `cluster join`, as in the Ansible role.
    Plain,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Roll,
    /// The first host's database is killed while the second soaks and takes a row.
    RollWithCrash,
    BadRoll(Defect),
    Rollback,
    /// The second host's database is stopped in a drain, while the first takes a row.
    DrainAndStop,
    /// The second host is off in a drain, while the first takes a row.
    DrainAndReboot,
    /// The second host reboots without a drain, and no client writes.
    Reboot,
}

/// What a bad release does on a live node. It passes its rehearsal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    DropsKeys,
    LogsKeysAndExits,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        use Step::{BadRoll, DrainAndReboot, DrainAndStop, Reboot, Roll, RollWithCrash, Rollback};

        let random = &mut Random::new(seed);
        let manager = pick(random, &[Manager::Systemd, Manager::Pm2]);
        let set_up = pick(random, &[SetUp::Guided, SetUp::Plain]);
        let maintenance = pick(random, &[Reboot, DrainAndStop, DrainAndReboot]);
        let (row, turn) = (seed / 4 % 5, seed as usize % 4);
        let defect = [Defect::DropsKeys, Defect::LogsKeysAndExits][turn / 2];
        let alternates = (seed + row).is_multiple_of(2);
        let (steps, has_users) = match row {
            0 => (vec![Roll, Rollback], alternates),
            1 => (vec![Roll, maintenance], alternates),
            2 => (vec![RollWithCrash], false),
            3 => (vec![BadRoll(defect), maintenance], alternates),
            _ => (vec![Roll, DrainAndStop], false),
        };
        Self {
            caller: CALLERS[turn],
            manager,
            set_up,
            has_users,
            steps,
        }
    }
}

impl Step {
    /// Returns the host that is down in this step without a listener, while its peer takes a row.
    pub fn uncovered_host(self) -> Option<u16> {
        match self {
            Self::RollWithCrash => Some(FIRST),
            Self::DrainAndReboot => Some(SECOND),
            _ => None,
        }
    }
}

impl Defect {
    /// Returns the shell code that runs at each start. A rehearsal has no network interface.
    pub fn hook(self) -> String {
        let code = match self {
            Self::DropsKeys => "rm -f kv_store.json",
            Self::LogsKeysAndExits => "grep -o 'key-[0-9.]*' kv_store.json >&2; false",
        };
        format!("grep -q eth0 /proc/net/dev || exit 0; cd \"$DATA\" && {code}")
    }
}

pub fn describe(seed: u64) -> String {
    format!("{:?}", Script::new(seed))
}

#[test]
fn twenty_seeds_cover_every_choice() {
    let scripts = Vec::from_iter((0..20).map(Script::new));
    let has = |matches: &dyn Fn(&Script) -> bool| scripts.iter().any(matches);
    for caller in CALLERS {
        for has_users in [false, true] {
            let choices = (caller, has_users, Step::Roll);
            assert!(has(&|it| (it.caller, it.has_users, it.steps[0]) == choices));
        }
    }
    for manager in [Manager::Systemd, Manager::Pm2] {
        for set_up in [SetUp::Guided, SetUp::Plain] {
            assert!(has(&|it| (it.manager, it.set_up) == (manager, set_up)));
        }
    }
    let reboots = |it: &Script| it.steps.contains(&Step::Reboot);
    assert!(has(&|it| it.set_up == SetUp::Plain && reboots(it)));
    let misses_row = |it: &Script| !it.has_users && it.steps.contains(&Step::DrainAndReboot);
    assert!(has(&misses_row));
}
