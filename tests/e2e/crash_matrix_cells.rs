//! Defines the cases (cells) of the `crash_matrix` test, which kills a process during a node's
//! update, and the expected result of each. A cell combines a Raft role, an update step and the
//! process to kill. Cells are generated from `Step::UPDATE_STEPS`, so a new step is covered
//! automatically.

use std::fmt;
use std::ops::RangeInclusive;

use aegis_updates_model::plans::progress::Step;

/// The Raft role of the daemon on the host that is updated and crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Follower,
    Leader,
}

/// What is killed with SIGKILL once the node has entered the step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    Daemon,
    Database,
    Both,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    pub role: Role,
    pub step: Step,
    pub victim: Victim,
}

/// The expected result of a cell: the plan's final status, and how often the node's database is
/// started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expectation {
    pub status: &'static str,
    pub starts: RangeInclusive<usize>,
}

const ROLES: [Role; 2] = [Role::Follower, Role::Leader];
const VICTIMS: [Victim; 3] = [Victim::Daemon, Victim::Database, Victim::Both];

/// Returns every cell of the matrix.
pub fn cells() -> impl Iterator<Item = Cell> {
    let steps_for_role = |role| Step::UPDATE_STEPS.into_iter().map(move |step| (role, step));
    let pairs = ROLES.into_iter().flat_map(steps_for_role);
    pairs.flat_map(|(role, step)| VICTIMS.map(|victim| Cell { role, step, victim }))
}

/// Returns the twelve cells of a default run. They cover every step, both roles, and each victim
/// four times.
pub fn default_cells() -> Vec<Cell> {
    let cell = |role, step, victim| Cell { role, step, victim };
    use Role::{Follower, Leader};
    use Victim::{Both, Daemon, Database};
    vec![
        cell(Follower, Step::Staging, Daemon),
        cell(Leader, Step::Staging, Both),
        cell(Follower, Step::Draining, Database),
        cell(Leader, Step::Flushing, Daemon),
        cell(Follower, Step::BackingUp, Both),
        cell(Leader, Step::Swapping, Database),
        cell(Follower, Step::Swapping, Daemon),
        cell(Leader, Step::Restarting, Both),
        cell(Follower, Step::Restarting, Daemon),
        cell(Leader, Step::Verifying, Database),
        cell(Follower, Step::Rejoining, Both),
        cell(Leader, Step::Soaking, Database),
    ]
}

impl Cell {
    /// Returns the expected result. The update itself starts the database once. Killing a daemon
    /// causes no extra start. Killing the database causes one extra start by its supervisor, unless
    /// the plan was about to stop that process anyway.
    pub fn expectation(self) -> Expectation {
        let starts = match (self.victim, self.step) {
            (Victim::Daemon, _) => 1..=1,
            (Victim::Database | Victim::Both, step) => match step {
                // The extra start may not happen. A node that is down has nothing to drain, so the
                // plan may start it before the supervisor's restart delay ends. The test also
                // learns of the step late, so the kill may hit the old process before or during its
                // stop, or the new process.
                Step::Staging
                | Step::Draining
                | Step::Drained
                | Step::Flushing
                | Step::BackingUp
                | Step::Swapping
                | Step::Restarting => 1..=2,
                Step::Verifying | Step::Rejoining | Step::Soaking => 2..=2,
            },
        };
        Expectation {
            status: "Completed",
            starts,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Follower => "follower's",
            Role::Leader => "leader's",
        };
        let victim = match self.victim {
            Victim::Daemon => "daemon",
            Victim::Database => "database",
            Victim::Both => "both",
        };
        write!(f, "{role:<11}{:<12}{victim:<9}", self.step.name())
    }
}

#[test]
fn default_cells_cover_every_step_role_and_victim() {
    let default_cells = default_cells();
    assert_eq!(default_cells.len(), 12);
    let all: Vec<Cell> = cells().collect();
    assert_eq!(all.len(), 2 * Step::UPDATE_STEPS.len() * 3);
    for (index, cell) in default_cells.iter().enumerate() {
        assert!(
            all.contains(cell) && !default_cells[..index].contains(cell),
            "{cell}"
        );
    }
    for step in Step::UPDATE_STEPS {
        assert!(default_cells.iter().any(|cell| cell.step == step), "{step}");
    }
    for victim in VICTIMS {
        let count = default_cells
            .iter()
            .filter(|cell| cell.victim == victim)
            .count();
        assert_eq!(count, 4, "{victim:?}");
    }
    for role in ROLES {
        assert_eq!(
            default_cells
                .iter()
                .filter(|cell| cell.role == role)
                .count(),
            6
        );
    }
}
