//! The choices that a seed makes for a round on one host.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Host | PM2 (even seeds) or systemd. One node or two that replicate, a second node without `--data-dir`, and a unit that refills a secret at each start |
//! | Three or four steps | A roll with or without a reboot at its end, a reboot, a planned restart, `systemctl restart`, `pm2 restart` and SIGKILL |
//! | Before a step | Write, change or delete secrets and keys, and insert rows. No client writes during a step |

use aegis_updates_testbed::simulation::random::Random;

use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::data::pick;

/// The nodes' ports.
pub const FIRST: u16 = 7001;
pub const SECOND: u16 = 9090;

const RECORD_NAMES: [&str; 2] = ["first", "second"];

pub struct Script {
    pub manager: Manager,
    pub ports: Vec<u16>,
    /// The port of the node without `--data-dir`. Plans leave it out.
    pub in_memory: Option<u16>,
    pub refills_secret: bool,
    /// The writes before the adoption.
    pub initial_writes: Vec<Write>,
    /// Each step, after the writes that precede it.
    pub steps: Vec<(Vec<Write>, Step)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Roll,
    RollAndReboot,
    Reboot,
    PlannedRestart,
    /// Under PM2, the unit has all nodes.
    RestartUnit(u16),
    Pm2Restart(u16),
    Kill(u16),
}

/// A write to the node on a port. Deleting a record that does not exist does nothing.
#[derive(Debug, Clone, Copy)]
pub enum Write {
    PutSecret(u16, &'static str),
    RemoveSecret(u16, &'static str),
    PutKey(u16, &'static str),
    RemoveKey(u16, &'static str),
    AddRow(u16),
}

impl Script {
    pub fn new(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let manager = manager_of(seed);
        let has_peer = random.percent(70);
        let mut script = Self {
            manager,
            ports: if has_peer {
                vec![FIRST, SECOND]
            } else {
                vec![FIRST]
            },
            in_memory: (has_peer && random.percent(40)).then_some(SECOND),
            refills_secret: random.percent(40),
            initial_writes: Vec::new(),
            steps: Vec::new(),
        };
        for &port in &script.ports {
            for write in [
                Write::PutSecret(port, RECORD_NAMES[0]),
                Write::PutKey(port, RECORD_NAMES[0]),
                Write::AddRow(port),
            ] {
                if random.percent(70) {
                    script.initial_writes.push(write);
                }
            }
        }
        for _ in 0..random.between(3, 4) {
            let count = pick(random, &[0, 0, 1, 2, 3]);
            let writes = Vec::from_iter((0..count).map(|_| script.pick_write(random)));
            let step = script.pick_step(random);
            script.steps.push((writes, step));
        }
        script
    }

    fn pick_write(&self, random: &mut Random) -> Write {
        let (port, name) = (pick(random, &self.ports), pick(random, &RECORD_NAMES));
        let writes = [
            Write::PutSecret(port, name),
            Write::PutSecret(port, name),
            Write::RemoveSecret(port, RECORD_NAMES[0]),
            Write::PutKey(port, name),
            Write::RemoveKey(port, RECORD_NAMES[0]),
            Write::AddRow(port),
        ];
        pick(random, &writes)
    }

    fn pick_step(&self, random: &mut Random) -> Step {
        let port = pick(random, &self.ports);
        let mut steps = vec![Step::Reboot, Step::PlannedRestart, Step::RestartUnit(port)];
        let earlier = || self.steps.iter().map(|(_, step)| *step);
        if !earlier().any(|step| matches!(step, Step::Roll | Step::RollAndReboot)) {
            steps.extend([Step::Roll, Step::RollAndReboot, Step::RollAndReboot]);
        }
        // A node that restarts unexpectedly twice is unhealthy for a minute, and a plan would wait.
        if !earlier().any(|step| step.abruptly_stopped_node().is_some()) {
            steps.push(Step::Kill(port));
            if self.manager == Manager::Pm2 {
                steps.push(Step::Pm2Restart(port));
            }
        }
        pick(random, &steps)
    }

    /// Whether the daemon must poll before it knows of these writes. `docs/reference/data-rules.md`
    /// states that limit only for a node without a data directory.
    pub fn needs_poll(&self, writes: &[Write]) -> bool {
        let is_polled = |port| writes.iter().any(|write| write.reaches(port));
        self.in_memory.is_some_and(is_polled)
    }
}

impl Step {
    pub fn name(self) -> &'static str {
        match self {
            Self::Roll => "Roll",
            Self::RollAndReboot => "RollAndReboot",
            Self::Reboot => "Reboot",
            Self::PlannedRestart => "PlannedRestart",
            Self::RestartUnit(_) => "RestartUnit",
            Self::Pm2Restart(_) => "Pm2Restart",
            Self::Kill(_) => "Kill",
        }
    }

    /// Returns the shell command, without the reboot.
    pub fn command(self) -> String {
        match self {
            Self::Roll | Self::RollAndReboot => "roll_nodes".to_owned(),
            Self::Reboot => "true".to_owned(),
            Self::PlannedRestart => "restart_in_plan".to_owned(),
            Self::RestartUnit(port) => format!("restart_unit {port}"),
            Self::Pm2Restart(port) => format!("restart_with_pm2 {port}"),
            Self::Kill(port) => format!("kill_node {port}"),
        }
    }

    /// Returns the port of the node that stops without a chance to export its secrets.
    pub fn abruptly_stopped_node(self) -> Option<u16> {
        match self {
            Self::Pm2Restart(port) | Self::Kill(port) => Some(port),
            _ => None,
        }
    }
}

impl Write {
    pub fn command(self) -> String {
        match self {
            Self::PutSecret(port, name) => format!("put_secret {port} {name}"),
            Self::RemoveSecret(port, name) => format!("remove_secret {port} {name}"),
            Self::PutKey(port, name) => format!("put_key {port} {name}"),
            Self::RemoveKey(port, name) => format!("remove_key {port} {name}"),
            Self::AddRow(port) => format!("add_row {port}"),
        }
    }

    fn reaches(self, node: u16) -> bool {
        match self {
            Self::PutSecret(port, _)
            | Self::RemoveSecret(port, _)
            | Self::PutKey(port, _)
            | Self::RemoveKey(port, _) => port == node,
            // Aegis replicates it.
            Self::AddRow(_) => true,
        }
    }
}

pub fn manager_of(seed: u64) -> Manager {
    if seed.is_multiple_of(2) {
        Manager::Pm2
    } else {
        Manager::Systemd
    }
}

pub fn describe(seed: u64) -> String {
    let script = Script::new(seed);
    let manager = match script.manager {
        Manager::Pm2 => "PM2",
        Manager::Systemd => "systemd",
    };
    let memory = script.in_memory.map_or("", |_| ", the second in memory");
    let refill = if script.refills_secret {
        ", a refilled secret"
    } else {
        ""
    };
    let mut events = Vec::new();
    for (writes, step) in &script.steps {
        events.extend(writes.iter().map(|write| write.command()));
        events.push(format!("{step:?}"));
    }
    let (ports, events) = (&script.ports, events.join(", "));
    format!("{manager}, nodes {ports:?}{memory}{refill}: {events}")
}
