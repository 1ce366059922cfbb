//! The choices that a seed makes for a round on several hosts.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Cluster | PM2 (even seeds) or systemd, and two or three hosts |
//! | Each host | Its clock, `ip_nonlocal_bind`, IPv6 addresses for its peers' names, and a secret |
//! | First step | A roll or a planned restart. Either a node has an outage in the first soak while a peer may take a write, or a host reboots right after the plan |
//! | Second step | An outage outside a plan, during which a peer may add a row to a table that was level |
//! | Each outage | SIGKILL, a reboot or a power cut, which may empty the vault's file. A monitor may write a test secret throughout |

use aegis_updates_testbed::simulation::random::Random;

use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::alarms::script::manager_of;
use crate::rounds::data::pick;

/// The host whose node a plan restarts first.
pub const FIRST_IN_PLAN: u16 = 2;

#[derive(Debug)]
pub struct Script {
    pub manager: Manager,
    /// Host N has the index N - 1.
    pub hosts: Vec<Settings>,
    pub steps: [Step; 2],
}

#[derive(Debug)]
pub struct Settings {
    /// A host with less lag than the others is ahead of them.
    pub clock_lag_seconds: u32,
    pub binds_nonlocal: bool,
    pub resolves_ipv6: bool,
    /// Whether the vault has a secret during the plan. A lost secret pauses the plan.
    pub has_secret: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum Step {
    /// Without a statement, no client writes SQL.
    OutageInPlan(Plan, Outage, Option<Statement>),
    RebootAfterPlan(Plan, u16),
    Outage(Outage, Writes),
}

/// The writes around an outage outside a plan.
#[derive(Debug, Clone, Copy)]
pub struct Writes {
    /// The node gets a secret before the outage.
    pub secret: bool,
    /// A peer adds a row during the outage.
    pub row: bool,
}

#[derive(Debug, Clone, Copy)]
pub enum Plan {
    Roll,
    Restart,
}

#[derive(Debug, Clone, Copy)]
pub struct Outage {
    pub host: u16,
    pub event: Event,
    pub is_monitored: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Kill,
    Reboot,
    PowerCut,
    CutEmptiesVault,
}

/// The write that a peer takes during an outage.
#[derive(Debug, Clone, Copy)]
pub enum Statement {
    Insert,
    Update,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        use Event::{CutEmptiesVault, Kill, PowerCut, Reboot};

        let random = &mut Random::new(seed);
        let numbers = Vec::from_iter(1..=pick(random, &[2, 2, 3]));
        let mut hosts = Vec::from_iter(numbers.iter().map(|_| Settings {
            clock_lag_seconds: pick(random, &[0, 0, 45, 90]),
            binds_nonlocal: random.percent(50),
            resolves_ipv6: random.percent(50),
            has_secret: random.percent(40),
        }));
        let plan = pick(random, &[Plan::Roll, Plan::Restart]);
        let mut first = if random.percent(75) {
            let mut outage = Outage {
                host: pick(random, &numbers),
                event: pick(random, &[Kill, Kill, Reboot, Reboot, PowerCut]),
                is_monitored: random.percent(15),
            };
            if outage.event == Kill && outage.host == FIRST_IN_PLAN {
                outage.host = 1;
            }
            let statement = pick(random, &[Statement::Insert, Statement::Update]);
            Step::OutageInPlan(plan, outage, Some(statement))
        } else {
            Step::RebootAfterPlan(plan, pick(random, &numbers))
        };
        let outage = Outage {
            host: pick(random, &numbers),
            event: pick(random, &[Kill, Reboot, PowerCut, CutEmptiesVault]),
            is_monitored: random.percent(40),
        };
        let secret = random.percent(80);
        // Independent clocks rarely put the disturbed host ahead of a majority by the rest of a plan.
        if random.percent(40) {
            for (host, number) in hosts.iter_mut().zip(numbers) {
                host.clock_lag_seconds = if number == first.host() { 0 } else { 90 };
            }
        }
        let row = random.percent(50);
        let second = Step::Outage(outage, Writes { secret, row });
        if let Step::OutageInPlan(_, Outage { event: Reboot, .. }, statement) = &mut first
            && random.percent(40)
        {
            *statement = None;
        }
        Self {
            manager: manager_of(seed),
            hosts,
            steps: [first, second],
        }
    }
}

impl Step {
    pub fn name(self) -> String {
        match self {
            Self::OutageInPlan(plan, outage, _) => format!("{:?}In{plan:?}", outage.event),
            Self::RebootAfterPlan(plan, _) => format!("RebootAfter{plan:?}"),
            Self::Outage(outage, _) => format!("{:?}", outage.event),
        }
    }

    /// Returns the host that the step disturbs.
    pub fn host(self) -> u16 {
        match self {
            Self::OutageInPlan(_, outage, _) | Self::Outage(outage, _) => outage.host,
            Self::RebootAfterPlan(_, host) => host,
        }
    }

    pub fn is_monitored(self) -> bool {
        match self {
            Self::OutageInPlan(_, outage, _) | Self::Outage(outage, _) => outage.is_monitored,
            Self::RebootAfterPlan(..) => false,
        }
    }
}

impl Plan {
    pub fn command(self) -> &'static str {
        match self {
            Self::Roll => "roll",
            Self::Restart => "restart",
        }
    }
}

impl Statement {
    pub fn command(self) -> &'static str {
        match self {
            Self::Insert => "insert_order 2",
            Self::Update => "update_order 2",
        }
    }

    /// Returns the table's rows after the write.
    pub fn rows(self) -> &'static str {
        match self {
            Self::Insert => "[[1],[2]]",
            Self::Update => "[[2]]",
        }
    }
}

pub fn describe(seed: u64) -> String {
    let script = Script::new(seed);
    let hosts = script.hosts.iter().zip(1..).map(|(host, number)| {
        let options = [
            (host.binds_nonlocal, " nonlocal-bind"),
            (host.resolves_ipv6, " IPv6"),
            (host.has_secret, " secret"),
        ];
        let chosen = String::from_iter(options.iter().filter(|it| it.0).map(|it| it.1));
        format!("db{number} -{}s{chosen}", host.clock_lag_seconds)
    });
    let hosts = Vec::from_iter(hosts).join(", ");
    format!("{:?}, {hosts}: {:?}", script.manager, script.steps)
}
