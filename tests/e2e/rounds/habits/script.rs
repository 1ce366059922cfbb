//! The choices that a seed makes for one round.

use std::fmt;

use aegis_updates_testbed::simulation::random::Random;

use crate::real_aegis::one_host::layout::Manager;
use crate::rounds::data::pick;

/// The port of the node that `Plan::RollSome` leaves out.
pub const LEFT_OUT: u16 = 9090;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Habit {
    StartFromFile,
    EditSetting,
    ArchiveData,
    ChownData,
    ChownParent,
    UpgradeByHand,
    Reboot,
    AddNode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "each names a shell function")]
pub enum Plan {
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
    Habit(Habit),
    Leave,
}

pub struct Script {
    pub manager: Manager,
    /// The port of a node without `--data-dir`.
    pub in_memory: Option<u16>,
    pub has_custom_units: bool,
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
            in_memory: random.percent(25).then_some(LEFT_OUT),
            has_custom_units: manager == Manager::Systemd && random.percent(50),
            steps: vec![Step::SetUp],
        };
        if random.percent(40) {
            script.add_habit(random);
        }
        if random.percent(40) {
            script.steps.push(Step::Preview);
        }
        let mut previous = None;
        for _ in 0..2 {
            previous = Some(script.add_plan(random, previous));
            script.add_habit(random);
            script.add_habit(random);
        }
        if random.percent(35) {
            let start = pick(random, &[Habit::Reboot, Habit::StartFromFile]);
            script.steps.push(Step::Leave);
            script
                .steps
                .extend([start, Habit::UpgradeByHand].map(Step::Habit));
        }
        script
    }

    fn add_habit(&mut self, random: &mut Random) {
        let mut habits = vec![
            Habit::StartFromFile,
            Habit::StartFromFile,
            Habit::EditSetting,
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
        let mut plans = vec![Plan::RollBad];
        let has_rolled = matches!(previous, Some(Plan::RollAll | Plan::RollSome));
        if !has_rolled {
            plans.extend([Plan::RollSome; 2]);
        } else if !self.has(Habit::UpgradeByHand) {
            plans.extend([Plan::RollBack; 4]);
        }
        if self.in_memory.is_none() {
            plans.extend([Plan::RollAll; 2]);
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
        let steps = self.steps.iter().filter_map(|step| match step {
            Step::Habit(_) => Some(*step),
            Step::Plan(Plan::RollAll | Plan::RollSome, _) => {
                Some(Step::Habit(Habit::UpgradeByHand))
            }
            _ => None,
        });
        steps.collect()
    }
}

impl Step {
    /// Returns the step's function in `tests/lab/operator.sh`.
    pub fn function(self) -> String {
        match self {
            Self::Plan(plan, _) => snake_case(plan),
            Self::Habit(habit) => snake_case(habit),
            _ => snake_case(self),
        }
    }

    pub fn command(self) -> String {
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

impl fmt::Display for Script {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let manager = match self.manager {
            Manager::Pm2 => "PM2",
            Manager::Systemd if self.has_custom_units => "systemd with custom units",
            Manager::Systemd => "systemd",
        };
        let memory = self.in_memory.map_or("", |_| ", a node in memory");
        let steps = Vec::from_iter(self.steps.iter().map(|step| step.command()));
        write!(formatter, "{manager}{memory}: {}", steps.join(", "))
    }
}
