//! The choices that a seed makes for one host. `tests/lab/generated_host.sh` matches on the names
//! of these variants.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Nodes | One, or two that are peers. systemd for even seeds, and PM2 or the built-in supervisor for odd ones |
//! | Commands | `ExecStop=`, `ExecStartPre=`, `ExecStartPost=`, a dependent unit's start and stop, and the `after_drain`, `after_start` and `after_undrain` hooks. Each connects to the port, requires it to be closed, asks `/health`, writes a key or reads the binary |
//! | Firewall | None, an allow list with 127.0.0.1 or 127.0.0.0/8, a redirect to the port, or masquerading on loopback |
//! | Login | None, an existing administrator, or a first one that the roll adds |
//! | Start | Links or relative paths, a delay of up to 12 seconds, and PM2's `wait_ready` |
//! | Faults | A release that crashes only at its live start. A daemon that is killed when its node has stopped |
//!
//! Seeds 1000 to 1029 make none of these choices. They select each [`Service`] with one node and
//! with two, and end with a rollback.

use std::fmt;
use std::ops::Range;

use aegis_updates_testbed::simulation::random::Random;

use crate::rounds::data::pick;

/// Chosen so that the default seeds, 0 to 19, include the rare choices.
const SEED_OFFSET: u64 = 3792;

/// Two seeds for each of [`SERVICES`].
pub const SERVICE_SEEDS: Range<u64> = 1000..1000 + 2 * SERVICES.len() as u64;

const SERVICES: [Service; 15] = [
    Service::Influxdb,
    Service::Postgresql,
    Service::Patroni,
    Service::Elasticsearch,
    Service::Mysql,
    Service::Mariadb,
    Service::Memcached,
    Service::Nats,
    Service::Meilisearch,
    Service::Scylla,
    Service::Foundationdb,
    Service::Fxa,
    Service::V2board,
    Service::UptimeKuma,
    Service::Colyseus,
];

/// A project whose unit or ecosystem file is modelled in `tests/lab/service_files.sh`.
#[derive(Debug, Clone, Copy)]
pub enum Service {
    Influxdb,
    Postgresql,
    Patroni,
    Elasticsearch,
    Mysql,
    Mariadb,
    Memcached,
    Nats,
    Meilisearch,
    Scylla,
    Foundationdb,
    Fxa,
    V2board,
    UptimeKuma,
    Colyseus,
}

impl Service {
    fn manager(self) -> Manager {
        match self {
            Self::Fxa | Self::V2board | Self::UptimeKuma | Self::Colyseus => Manager::Pm2,
            _ => Manager::Systemd,
        }
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Manager {
    #[default]
    Systemd,
    Pm2,
    Supervisor,
}

/// A point of a restart at which the host runs a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Point {
    ExecStop,
    ExecStartPre,
    ExecStartPost,
    DependentStop,
    DependentStart,
    AfterDrain,
    AfterStart,
    AfterUndrain,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Connect,
    RequireClosedPort,
    AskHealth,
    Write,
    ReadBinary,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Firewall {
    #[default]
    Open,
    /// Admits the applications and 127.0.0.1.
    AllowLocalhost,
    /// Admits the applications and 127.0.0.0/8.
    AllowLoopback,
    /// Clients use another port, which is translated to the database's.
    Redirect,
    /// Translates the source address of connections over loopback.
    Masquerade,
}

#[derive(Debug, Default, Clone, Copy)]
pub enum Paths {
    #[default]
    Absolute,
    Links,
    Relative,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Login {
    #[default]
    None,
    Existing,
    /// The roll applies the settings that create the first administrator.
    Added,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Roll,
    Rollback,
    Restart,
    RestartByHand,
}

#[derive(Default)]
pub struct Script {
    pub manager: Manager,
    pub service: Option<Service>,
    pub nodes: u8,
    pub commands: Vec<(Point, Action)>,
    /// PM2's `wait_ready`. Aegis never reports that it is ready, so `pm2` waits for its timeout.
    pub waits_for_ready: bool,
    pub firewall: Firewall,
    pub paths: Paths,
    pub login: Login,
    pub start_seconds: u8,
    /// Whether the client connects from 127.0.0.1, which is also the peer's address.
    pub has_local_client: bool,
    /// Whether the release passes its rehearsal, and then crashes at its live start.
    pub crashes: bool,
    /// Whether a daemon is killed when the roll has stopped its node.
    pub kills_daemon: bool,
    pub second_plan: Option<Step>,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        if SERVICE_SEEDS.contains(&seed) {
            let index = (seed - SERVICE_SEEDS.start) as usize;
            let service = SERVICES[index / 2];
            return Self {
                manager: service.manager(),
                service: Some(service),
                nodes: 1 + (seed % 2) as u8,
                second_plan: Some(Step::Rollback),
                ..Self::default()
            };
        }
        let random = &mut Random::new(seed + SEED_OFFSET);
        let manager = match seed % 4 {
            1 => Manager::Pm2,
            3 => Manager::Supervisor,
            _ => Manager::Systemd,
        };
        let login = match random.between(1, 100) {
            1..=60 => Login::None,
            61..=80 => Login::Existing,
            _ => Login::Added,
        };
        Self {
            manager,
            service: None,
            login,
            nodes: pick(random, &[1, 2]),
            commands: choose_commands(random, manager),
            waits_for_ready: manager == Manager::Pm2 && random.percent(40),
            firewall: match random.between(1, 100) {
                1..=50 => Firewall::Open,
                51..=67 => Firewall::AllowLoopback,
                68..=84 => Firewall::Redirect,
                85..=92 => Firewall::AllowLocalhost,
                _ => Firewall::Masquerade,
            },
            paths: pick(random, &[Paths::Absolute, Paths::Links, Paths::Relative]),
            start_seconds: pick(random, &[0, 0, 0, 0, 0, 2, 3, 12]),
            has_local_client: random.percent(35),
            crashes: random.percent(15),
            kills_daemon: random.percent(15),
            second_plan: (random.percent(30) || login == Login::Added)
                .then(|| pick(random, &[Step::Rollback, Step::Restart])),
        }
    }
}

fn choose_commands(random: &mut Random, manager: Manager) -> Vec<(Point, Action)> {
    use Action::{AskHealth, Connect, ReadBinary, RequireClosedPort, Write};

    let mut points = vec![Point::AfterDrain, Point::AfterStart, Point::AfterUndrain];
    points.retain(|_| random.percent(25));
    if manager == Manager::Systemd {
        let in_units = [
            Point::ExecStop,
            Point::ExecStartPre,
            Point::ExecStartPost,
            Point::DependentStop,
            Point::DependentStart,
        ];
        points.extend(in_units.into_iter().filter(|_| random.percent(35)));
    }
    let with_action = |point| {
        let actions: &[Action] = match point {
            Point::ExecStartPre => &[RequireClosedPort, ReadBinary],
            _ => &[Connect, AskHealth, AskHealth, Write, Write, ReadBinary],
        };
        (point, pick(random, actions))
    };
    points.into_iter().map(with_action).collect()
}

/// Formats the choices as shell assignments.
pub fn describe(seed: u64) -> String {
    Script::new(seed).to_string()
}

impl fmt::Display for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "MANAGER={:?} NODES={} FIREWALL={:?} PATHS={:?} LOGIN={:?} START_SECONDS={}",
            self.manager, self.nodes, self.firewall, self.paths, self.login, self.start_seconds
        )?;
        if let Some(service) = self.service {
            write!(formatter, " SERVICE={service:?}")?;
        }
        for (point, action) in &self.commands {
            write!(formatter, " {point:?}={action:?}")?;
        }
        for (name, is_set) in [
            ("WAIT_READY", self.waits_for_ready),
            ("LOCAL_CLIENT", self.has_local_client),
            ("CRASHES", self.crashes),
            ("KILL_DAEMON", self.kills_daemon),
        ] {
            if is_set {
                write!(formatter, " {name}=true")?;
            }
        }
        match self.second_plan {
            Some(plan) => write!(formatter, " SECOND_PLAN={plan:?}"),
            None => Ok(()),
        }
    }
}
