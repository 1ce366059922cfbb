//! The parts of `cargo xtask test --release`.

pub struct Part {
    pub name: &'static str,
    pub lane: Lane,
    /// The arguments of each cargo command. `xtask suites` gets the part's suites from the table.
    commands: &'static [&'static str],
}

/// The parts of a lane run in order. `Alone` runs first, and then the other lanes run at once,
/// because their tests mostly wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Parts that compile, or that keep every core busy.
    Alone,
    /// Parts that share the lab's addresses.
    Lab,
    Databases,
    Faults,
    Rounds,
}

use Lane::{Alone, Databases, Faults, Lab, Rounds};

/// Runs the simulation's ignored tests, in the build that `cargo xtask simulate` uses.
pub const LONG_SEARCHES: &str = "test --package aegis-updates-simulation \
    --config=profile.dev.package.aegis-updates-model.opt-level=1 \
    --config=profile.dev.package.aegis-updates-cluster.opt-level=1 \
    --config=profile.dev.package.aegis-updates-node.opt-level=1 \
    --config=profile.dev.package.aegis-updates-dry-run.opt-level=1 \
    --config=profile.dev.package.aegis-updates-testbed.opt-level=1 \
    -- --ignored";

/// `simulation`, `chaos` and `daemon-rounds` run just enough seeds to enable their coverage checks.
pub const PARTS: &[Part] = &[
    part("deny", Alone, &["deny check bans licenses sources"]),
    part("real", Alone, &["xtask test --real"]),
    part("demo", Alone, &["xtask demo"]),
    part(
        "simulation",
        Alone,
        &[
            "xtask simulate --seeds 4000",
            "xtask simulate --data",
            "xtask simulate --quorum",
            "xtask simulate --primary",
            "xtask simulate --settings",
            "xtask simulate --late",
            "xtask simulate --fence",
            "xtask simulate --members",
            "xtask simulate --restrictions --seeds 10000",
            LONG_SEARCHES,
        ],
    ),
    part("schema", Alone, &["xtask suites"]),
    part("replay", Alone, &["xtask suites"]),
    part("seeded-bugs", Alone, &["xtask seeded-bugs"]),
    part("restores", Alone, &["xtask suites"]),
    part("chaos", Alone, &["xtask suites --rounds 200"]),
    part("setups", Lab, &["xtask lab setups"]),
    part("habits", Lab, &["xtask suites"]),
    part("hosts", Lab, &["xtask suites"]),
    part("package-upgrade", Lab, &["xtask lab upgrade"]),
    part(
        "systemd",
        Lab,
        &[
            "xtask lab systemd",
            "xtask lab systemd --aegis",
            "xtask lab systemd --data",
        ],
    ),
    part(
        "pm2",
        Lab,
        &[
            "xtask lab pm2",
            "xtask lab pm2 --aegis",
            "xtask lab pm2 --data",
        ],
    ),
    part("balancers", Lab, &["xtask lab balancers"]),
    part("ansible", Lab, &["xtask lab ansible"]),
    part("upgrade", Databases, &["xtask upgrade"]),
    part("aegis", Databases, &["xtask real-aegis", "xtask suites"]),
    part("profiles", Databases, &["xtask suites"]),
    part("rounds", Alone, &["xtask suites --rounds 10"]),
    part("crash-matrix", Faults, &["xtask crash-matrix"]),
    part("fail-points", Faults, &["xtask suites"]),
    part("disks", Faults, &["xtask suites"]),
    part("endurance", Faults, &["xtask suites"]),
    part("daemon-rounds", Rounds, &["xtask suites --rounds 198"]),
];

const fn part(name: &'static str, lane: Lane, commands: &'static [&'static str]) -> Part {
    Part {
        name,
        lane,
        commands,
    }
}

impl Part {
    /// Returns the complete arguments of each cargo command.
    pub fn commands(&self) -> Vec<String> {
        let suites = super::suites().filter(|(_, row)| row.part() == Some(self.name));
        let names = Vec::from_iter(suites.map(|(name, _)| name)).join(" ");
        let complete = |&command: &&str| match command.starts_with("xtask suites") {
            true => format!("{command} {names}"),
            false => command.to_owned(),
        };
        self.commands.iter().map(complete).collect()
    }
}
