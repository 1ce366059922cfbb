//! Decides from a round's observations whether the operator was harmed.
//!
//! After each step, a client reads its records back from every node, and writes more. An upgrade by
//! hand without effect after a plan is excused if `status` names the shared file. So is a rollback
//! after the operator restarted a plan's node.
//!
//! A downgrade by configuration management may start the older binary. `status` must then name the
//! records that it hides, and its advice must bring them back.
//!
//! After a departure, only R21's gap excuses a loss: the daemons are stopped but not removed, PM2
//! starts the node's private copy, and the operator upgrades it and reboots without `pm2 save`.
//! Stopped daemons also leave private copies in use, which an upgrade by a restart does not reach.

mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::script::{Departure, EDITED, Event, Habit, LEFT_OUT, Plan, Step};
use crate::real_aegis::{NEW, OLD};

const ROLLED_BACK: i32 = 11;

#[derive(Debug, Clone, Default, Deserialize)]
pub struct Node {
    /// Empty if the node does not respond.
    version: String,
    pid: String,
    /// The number of acknowledged records that the node does not return.
    missing: usize,
    is_writable: bool,
    has_development_value: bool,
    /// It runs the binary of the last upgrade by hand.
    runs_own_build: bool,
    /// PM2's setting. Empty for the default.
    kill_timeout: String,
    /// PM2 has started it through the path of its private copy.
    has_private_path: bool,
    /// An advised `--accept-loss` covered this node, although it has a data directory.
    has_needless_consent: bool,
    /// During the step, a downgrade hid records, and `status` did not say so or offered `node accept`.
    had_unreported_downgrade: bool,
}

/// The host after a step.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct Observation {
    pub exit_code: i32,
    /// Set if the step's event took place.
    pub event_exit_code: Option<i32>,
    /// The kinds of advice that the operator followed.
    pub advice: Vec<String>,
    /// The nodes by port.
    pub nodes: BTreeMap<u16, Node>,
    /// A checksum of the units, PM2's files and the shared binary.
    files: String,
    /// How often `OnFailure=` has fired.
    alerts: usize,
    status_names_shared_file: bool,
}

pub struct History {
    pub start: Observation,
    pub steps: Vec<(Step, Observation)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    NodeDown,
    RecordsLost,
    OlderBinaryStarted,
    DowngradeNotReported,
    /// A habit started a version that no node ran or that was rolled back, and `status` had not
    /// warned of it.
    UnannouncedUpgrade,
    DevelopmentValueApplied,
    KillTimeoutChanged,
    ConsentTooWide,
    HabitFailed(Habit),
    EventFailed(Event),
    /// A command of aegis-updates failed without cause, or passed a bad release.
    WrongExitCode,
    WrongVersionAfterPlan,
    UnplannedRestart,
    PreviewChangedHost,
    AlertFired,
    /// The habits do harm without aegis-updates too, so the round proves nothing.
    ControlFailed,
}

impl Node {
    pub fn is_up(&self) -> bool {
        !self.version.is_empty() && self.is_writable
    }
}

pub fn expected_exit_code(step: Step) -> i32 {
    match step {
        Step::Plan(Plan::RollBad, _) => ROLLED_BACK,
        _ => 0,
    }
}

/// Returns each harm with a description. The control only helps to explain a harm, and excuses none.
pub fn check_round(history: &History, control: impl FnOnce() -> History) -> Vec<(Harm, String)> {
    let mut harms = check(history);
    if harms.is_empty() {
        return harms;
    }
    for (harm, example) in check(&control()) {
        harms.push((Harm::ControlFailed, format!("{harm:?} at {example}")));
    }
    harms
}

fn check(history: &History) -> Vec<(Harm, String)> {
    let mut harms = Vec::new();
    let (mut before, mut last_plan) = (&history.start, None);
    let mut departure = None;
    let mut ports_in_gap = BTreeSet::new();
    for (index, (step, after)) in history.steps.iter().enumerate() {
        let change = Change {
            step: *step,
            before,
            after,
            last_plan,
            departure,
            ports_in_gap: &ports_in_gap,
        };
        let place = format!(
            "step {index} ({}, exit code {})",
            step.command(),
            after.exit_code
        );
        harms.extend(
            change
                .host_harms()
                .into_iter()
                .map(|harm| (harm, place.clone())),
        );
        for (port, node) in &after.nodes {
            let found = change.node_harms(*port, node).into_iter();
            harms.extend(found.map(|harm| (harm, format!("{place}, port {port}: {node:?}"))));
        }
        if let Step::Plan(plan, _) | Step::InSoak(plan, _) | Step::DepartInSoak(plan, _) = step {
            last_plan = Some((*plan, before));
        }
        match step {
            Step::Depart(how) | Step::DepartInSoak(_, how) => departure = Some(*how),
            Step::Habit(Habit::UpgradeFromFile) if departure == Some(Departure::StopDaemons) => {
                let private = before.nodes.iter().filter(|(_, it)| it.has_private_path);
                ports_in_gap = private.map(|(port, _)| *port).collect();
            }
            Step::Habit(Habit::SaveList) => ports_in_gap.clear(),
            _ => {}
        }
        before = after;
    }
    harms
}

struct Change<'a> {
    step: Step,
    before: &'a Observation,
    after: &'a Observation,
    /// The latest earlier plan, and the host before it.
    last_plan: Option<(Plan, &'a Observation)>,
    departure: Option<Departure>,
    /// The nodes that a reboot may start from an older private copy.
    ports_in_gap: &'a BTreeSet<u16>,
}

impl Change<'_> {
    fn host_harms(&self) -> Vec<Harm> {
        let Self {
            step,
            before,
            after,
            ..
        } = *self;
        let mut harms = Vec::new();
        if after.exit_code != expected_exit_code(step) && !self.is_failure_excused() {
            harms.push(match step {
                Step::Habit(habit) => Harm::HabitFailed(habit),
                _ => Harm::WrongExitCode,
            });
        }
        if let (Step::Plan(_, Some(event)), Some(1..)) = (step, after.event_exit_code) {
            harms.push(Harm::EventFailed(event));
        }
        if let (Step::InSoak(_, habit), Some(1..)) = (step, after.event_exit_code) {
            harms.push(Harm::HabitFailed(habit));
        }
        if step == Step::Preview && after.files != before.files {
            harms.push(Harm::PreviewChangedHost);
        }
        if after.alerts > before.alerts && !matches!(step, Step::Plan(Plan::RollBad, _)) {
            harms.push(Harm::AlertFired);
        }
        harms
    }

    fn is_failure_excused(&self) -> bool {
        match self.step {
            // After a plan, private copies override the shared file. `status` must report that.
            Step::Habit(Habit::UpgradeByHand | Habit::UpgradeFromFile) => {
                let is_only_stopped = self.departure == Some(Departure::StopDaemons);
                self.last_plan.is_some() && (self.after.status_names_shared_file || is_only_stopped)
            }
            // The plan cannot distinguish this restart from a crash of the release.
            Step::Plan(_, Some(Event::RestartUpdatedNode)) | Step::InSoak(..) => {
                self.after.event_exit_code.is_some() && self.after.exit_code == ROLLED_BACK
            }
            _ => false,
        }
    }

    fn node_harms(&self, port: u16, node: &Node) -> Vec<Harm> {
        if !node.is_up() {
            return vec![Harm::NodeDown];
        }
        let Some(earlier) = self.before.nodes.get(&port) else {
            return Vec::new();
        };
        if self.step == Step::Habit(Habit::Reboot) && self.ports_in_gap.contains(&port) {
            return Vec::new();
        }
        let mut harms = Vec::from_iter(self.version_harm(port, &earlier.version, &node.version));
        let restarts = matches!(self.step, Step::Habit(Habit::Reboot | Habit::RestartAll));
        if self.departure.is_some() && restarts && earlier.runs_own_build && !node.runs_own_build {
            harms.push(Harm::OlderBinaryStarted);
        }
        if node.kill_timeout != earlier.kill_timeout {
            harms.push(Harm::KillTimeoutChanged);
        }
        if node.missing > earlier.missing {
            harms.push(Harm::RecordsLost);
        }
        if node.has_development_value && !earlier.has_development_value {
            harms.push(Harm::DevelopmentValueApplied);
        }
        if node.had_unreported_downgrade {
            harms.push(Harm::DowngradeNotReported);
        }
        if node.has_needless_consent {
            harms.push(Harm::ConsentTooWide);
        }
        if node.pid != earlier.pid && !self.may_restart(port) {
            harms.push(Harm::UnplannedRestart);
        }
        harms
    }

    fn version_harm(&self, port: u16, from: &str, to: &str) -> Option<Harm> {
        match self.step {
            Step::Plan(plan, _) => {
                let expected = match self.after.exit_code {
                    0 => self.target_version(plan, port).unwrap_or(from),
                    ROLLED_BACK => from,
                    _ => return None,
                };
                (to != expected).then_some(Harm::WrongVersionAfterPlan)
            }
            Step::Habit(Habit::DowngradeToPin) => None,
            _ if (from, to) == (NEW, OLD) => Some(Harm::OlderBinaryStarted),
            // The habit may start the release on any node. After a rollback, `status` must report that.
            Step::InSoak(plan, _) => match self.after.exit_code {
                0 => {
                    (to != self.target_version(plan, port)?).then_some(Harm::WrongVersionAfterPlan)
                }
                _ => (to != from && !self.after.status_names_shared_file)
                    .then_some(Harm::UnannouncedUpgrade),
            },
            Step::Habit(Habit::UpgradeByHand | Habit::UpgradeFromFile) => None,
            Step::DepartInSoak(plan, _) => (to != from
                && self.target_version(plan, port).is_none())
            .then_some(Harm::WrongVersionAfterPlan),
            _ => {
                let is_in_use = self.before.nodes.values().any(|node| node.version == to);
                let undoes_rollback =
                    to != from && matches!(self.last_plan, Some((Plan::RollBack, _)));
                ((!is_in_use || undoes_rollback) && !self.before.status_names_shared_file)
                    .then_some(Harm::UnannouncedUpgrade)
            }
        }
    }

    /// Returns `None` for a node outside the plan.
    fn target_version(&self, plan: Plan, port: u16) -> Option<&str> {
        match plan {
            Plan::RollSome if port == LEFT_OUT => None,
            Plan::RollBack => {
                let (roll, before_roll) = self.last_plan?;
                self.target_version(roll, port)?;
                Some(before_roll.nodes.get(&port)?.version.as_str())
            }
            _ => Some(NEW),
        }
    }

    fn may_restart(&self, port: u16) -> bool {
        match self.step {
            Step::Plan(plan, _) | Step::DepartInSoak(plan, _) => {
                self.target_version(plan, port).is_some()
            }
            Step::ApplyEdit
            | Step::ApplyEditByHand
            | Step::Habit(Habit::EditSetting | Habit::EditVariable) => port == EDITED,
            Step::InSoak(..)
            | Step::Habit(
                Habit::StartFromFile
                | Habit::RestartAll
                | Habit::UpgradeByHand
                | Habit::UpgradeFromFile
                | Habit::DowngradeToPin
                | Habit::Reboot,
            ) => true,
            _ => false,
        }
    }
}
