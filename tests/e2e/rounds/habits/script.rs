//! The choices that a seed makes for one round.
//!
//! | A seed chooses | From |
//! |---|---|
//! | Host | PM2 (even seeds) or systemd. A node without `--data-dir`, `env_production`, relative paths, `OnFailure=` and a `chown -R` before each start |
//! | Plans | A preview, an edit that is applied as advised, a roll of all or some nodes, a rollback, and a release that crashes |
//! | Between plans | Start from the unit or the ecosystem file, restart, edit a setting, archive or `chown` the data, upgrade by hand, reboot, or add a node. After a roll, a downgrade by configuration management |
//! | During a plan | Kill a daemon, archive or `chown` the data, or restart an updated node. In a soak: start from the file, restart, or reboot |
//! | Departure | Stop the daemons, leave, or remove or purge the package, between plans or in a soak |
//! | After it | Restart or reboot. Upgrade by a restart or from the file, with or without `pm2 save`, and reboot |

use std::fmt;

use aegis_updates_testbed::simulation::random::Random;

use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::data::pick;

/// The port of the node that `Plan::RollSome` leaves out.
pub const LEFT_OUT: u16 = 9090;
/// The port of the node whose settings the operator edits.
pub const EDITED: u16 = 7001;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Habit {
    StartFromFile,
    RestartAll,
    EditSetting,
    EditVariable,
    ArchiveData,
    ChownData,
    ChownParent,
    UpgradeByHand,
    /// Deletes the applications and starts them from the file, without `pm2 save`.
    UpgradeFromFile,
    /// Configuration management puts its pinned version back, and restarts the nodes. The operator types
    /// the roll that `status` prints, and moves the pin.
    DowngradeToPin,
    SaveList,
    Reboot,
    AddNode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "each names a shell function")]
pub enum Plan {
    /// If a node in memory blocks this roll, the operator types the printed commands.
    RollAll,
    RollSome,
    /// The release passes its rehearsal, and then crashes at its start.
    RollBad,
    RollBack,
}

/// What happens during a plan, just after it has stopped a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    KillDaemon,
    ArchiveData,
    ChownData,
    /// The operator restarts the plan's first node while its second is down.
    RestartUpdatedNode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    SetUp,
    Preview,
    Plan(Plan, Option<Event>),
    /// A roll, with the habit in its first soak.
    InSoak(Plan, Habit),
    Habit(Habit),
    /// The operator edits a variable, runs `restart`, and does what it advises.
    ApplyEdit,
    /// The operator edits a key that no plan applies, and types the printed PM2 commands.
    ApplyEditByHand,
    Depart(Departure),
    DepartInSoak(Plan, Departure),
}

/// How the operator stops using aegis-updates (R21).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    StopDaemons,
    /// `node leave`, and then a purge.
    Leave,
    RemovePackage,
    PurgePackage,
}

pub struct Script {
    pub manager: Manager,
    /// The port of a node without `--data-dir`.
    pub in_memory: Option<u16>,
    pub has_custom_units: bool,
    /// The ecosystem file has `env` for development, and `env_production`.
    pub has_env_sections: bool,
    pub has_relative_paths: bool,
    pub steps: Vec<Step>,
}

impl Script {
    pub fn new(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let manager = if seed.is_multiple_of(2) {
            Manager::Pm2
        } else {
            Manager::Systemd
        };
        let mut script = Self {
            manager,
            in_memory: random.percent(40).then_some(LEFT_OUT),
            has_custom_units: manager == Manager::Systemd && random.percent(50),
            has_env_sections: manager == Manager::Pm2 && random.percent(60),
            has_relative_paths: random.percent(50),
            steps: vec![Step::SetUp],
        };
        if random.percent(40) {
            script.add_habit(random);
        }
        if random.percent(30) {
            script.steps.push(Step::Preview);
        }
        if random.percent(50) {
            script.add_edit(random);
        }
        let departure = pick(
            random,
            &[
                Departure::StopDaemons,
                Departure::Leave,
                Departure::RemovePackage,
                Departure::PurgePackage,
            ],
        );
        if departure != Departure::StopDaemons && random.percent(30) {
            let plan = script.pick_roll(random);
            script.steps.push(Step::DepartInSoak(plan, departure));
        } else {
            script.add_plans(random);
            script.steps.push(Step::Depart(departure));
        }
        script.add_habits_after_departure(random);
        if random.percent(50) {
            script.add_downgrade();
        }
        script
    }

    /// Inserts the downgrade just before the departure, if the last plan was a roll.
    fn add_downgrade(&mut self) {
        let last_plan = self.steps.iter().rev().find_map(|step| match step {
            Step::Plan(plan, _) | Step::InSoak(plan, _) => Some(plan),
            _ => None,
        });
        let departure = self
            .steps
            .iter()
            .position(|it| matches!(it, Step::Depart(_)));
        if let (Some(Plan::RollAll | Plan::RollSome), Some(index)) = (last_plan, departure) {
            self.steps.insert(index, Step::Habit(Habit::DowngradeToPin));
        }
    }

    fn add_plans(&mut self, random: &mut Random) {
        if random.percent(40) {
            // The habit may get the release quarantined, so no second plan follows.
            self.add_soak(random);
        } else {
            let first = self.add_plan(random, None);
            self.add_habit(random);
            self.add_plan(random, Some(first));
        }
        if random.percent(60) {
            self.add_habit(random);
        }
    }

    fn add_habits_after_departure(&mut self, random: &mut Random) {
        let mut habits = Vec::new();
        if random.percent(30) {
            habits.push(pick(random, &[Habit::Reboot, Habit::RestartAll]));
        }
        habits.push(pick(
            random,
            &[Habit::UpgradeByHand, Habit::UpgradeFromFile],
        ));
        if self.manager == Manager::Pm2 && random.percent(25) {
            habits.push(Habit::SaveList);
        }
        habits.push(Habit::Reboot);
        self.steps.extend(habits.into_iter().map(Step::Habit));
    }

    fn pick_roll(&self, random: &mut Random) -> Plan {
        match self.in_memory {
            Some(_) => Plan::RollSome,
            None => pick(random, &[Plan::RollAll, Plan::RollSome]),
        }
    }

    fn add_edit(&mut self, random: &mut Random) {
        let mut edits = vec![Step::ApplyEdit, Step::Habit(Habit::EditVariable)];
        if self.manager == Manager::Pm2 {
            edits.push(Step::ApplyEditByHand);
        }
        self.steps.push(pick(random, &edits));
    }

    fn add_soak(&mut self, random: &mut Random) {
        let plan = self.pick_roll(random);
        let habits = [
            Habit::StartFromFile,
            Habit::StartFromFile,
            Habit::RestartAll,
            Habit::Reboot,
        ];
        self.steps.push(Step::InSoak(plan, pick(random, &habits)));
    }

    fn add_habit(&mut self, random: &mut Random) {
        let mut habits = vec![
            Habit::StartFromFile,
            Habit::StartFromFile,
            Habit::RestartAll,
            pick(random, &[Habit::EditSetting, Habit::EditVariable]),
            Habit::ArchiveData,
            pick(random, &[Habit::ChownData, Habit::ChownParent]),
            Habit::Reboot,
        ];
        let once = [Habit::UpgradeByHand, Habit::AddNode];
        habits.extend(once.into_iter().filter(|habit| !self.has(*habit)));
        habits.retain(|habit| self.steps.last() != Some(&Step::Habit(*habit)));
        self.steps.push(Step::Habit(pick(random, &habits)));
    }

    fn add_plan(&mut self, random: &mut Random, previous: Option<Plan>) -> Plan {
        let mut plans = vec![Plan::RollBad, Plan::RollAll, Plan::RollAll];
        // The advice splits this roll into two plans, and `rollback` would undo only the second.
        let was_split = self.in_memory.is_some() && previous == Some(Plan::RollAll);
        let has_rolled = matches!(previous, Some(Plan::RollAll | Plan::RollSome));
        if !has_rolled {
            plans.extend([Plan::RollSome; 2]);
        } else if !self.has(Habit::UpgradeByHand) && !was_split {
            plans.extend([Plan::RollBack; 4]);
        }
        plans.retain(|plan| Some(*plan) != previous);
        let plan = pick(random, &plans);
        let mut events = vec![
            Event::KillDaemon,
            Event::KillDaemon,
            Event::ArchiveData,
            Event::ChownData,
        ];
        if !has_rolled && plan != Plan::RollBad {
            events.push(Event::RestartUpdatedNode);
        }
        let event = random.percent(60).then(|| pick(random, &events));
        self.steps.push(Step::Plan(plan, event));
        plan
    }

    fn has(&self, habit: Habit) -> bool {
        self.steps.contains(&Step::Habit(habit))
    }

    /// Returns the steps of an operator without aegis-updates, who upgrades by hand.
    pub fn control_steps(&self) -> Vec<Step> {
        let habits = self.steps.iter().flat_map(|step| match *step {
            // Such an operator upgrades by moving the pin.
            Step::Habit(Habit::DowngradeToPin) => Vec::new(),
            Step::Habit(habit) => vec![habit],
            Step::Plan(Plan::RollAll | Plan::RollSome, _) | Step::DepartInSoak(..) => {
                vec![Habit::UpgradeByHand]
            }
            Step::InSoak(_, habit) => vec![Habit::UpgradeByHand, habit],
            Step::ApplyEdit => vec![Habit::EditVariable],
            Step::ApplyEditByHand => vec![Habit::StartFromFile],
            _ => Vec::new(),
        });
        habits.map(Step::Habit).collect()
    }

    /// Returns the shell functions that turn Aegis's own layout into this round's.
    pub fn layout_changes(&self) -> Vec<&'static str> {
        let changes = [
            self.has_custom_units.then_some("customize_units"),
            self.has_env_sections.then_some("add_env_sections"),
            self.has_relative_paths.then_some("use_relative_paths"),
        ];
        changes.into_iter().flatten().collect()
    }
}

impl Step {
    /// Returns the step's shell function.
    pub fn function(self) -> String {
        match self {
            Self::Plan(plan, _) | Self::InSoak(plan, _) => snake_case(plan),
            Self::Habit(habit) => snake_case(habit),
            Self::Depart(departure) | Self::DepartInSoak(_, departure) => snake_case(departure),
            _ => snake_case(self),
        }
    }

    pub fn command(self) -> String {
        if let Self::InSoak(_, habit) = self {
            return format!("in_soak {} {}", self.function(), snake_case(habit));
        }
        if let Self::DepartInSoak(plan, _) = self {
            return format!("depart_in_soak {} {}", snake_case(plan), self.function());
        }
        let Self::Plan(_, Some(event)) = self else {
            return self.function();
        };
        let stopped = if event == Event::RestartUpdatedNode {
            2
        } else {
            1
        };
        format!("during {} {stopped} {}", self.function(), snake_case(event))
    }
}

fn snake_case(variant: impl fmt::Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

pub fn describe(seed: u64) -> String {
    Script::new(seed).to_string()
}

impl fmt::Display for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let manager = match self.manager {
            Manager::Pm2 => "PM2",
            Manager::Systemd => "systemd",
        };
        let memory = self.in_memory.map_or("", |_| ", a node in memory");
        let steps = Vec::from_iter(self.steps.iter().map(|step| step.command()));
        let host = [vec![manager], self.layout_changes()].concat().join(", ");
        write!(formatter, "{host}{memory}: {}", steps.join(", "))
    }
}
