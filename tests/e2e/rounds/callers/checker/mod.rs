//! Compares what a step's caller was told with what the nodes hold and `status` reports.

mod tests;

use super::script::Step;
use crate::real_aegis::{NEW, OLD};
use crate::rounds::alarms::checker::{MODELS, Observation, SQL};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// An acknowledged record is gone, and no injected fault explains that.
    LostRecords,
    /// An injected fault has lost a record, and `status` does not report it.
    MissedLoss,
    /// The caller was told of a success, although `status` reports a loss or the release was rolled back.
    FalseSuccess,
    /// A command failed or paused, although nothing was wrong.
    StepFailed,
    WrongVersion,
    /// A fault or a planted mark had no effect, so a check could not have failed.
    ControlFailed,
}

/// The state of the cluster after a step.
#[derive(Debug)]
pub struct After {
    /// Its exit code is 0 if the caller was told of a success.
    pub observation: Observation,
    pub versions: Vec<String>,
    /// The status of the newest plan.
    pub plan_status: String,
}

pub fn check(step: Step, replicates: bool, after: &After) -> Vec<(Harm, String)> {
    let Observation { exit_code, nodes } = &after.observation;
    let mut harms = Vec::new();
    for (host, node) in nodes {
        for model in MODELS {
            let is_injected = replicates && model == SQL && step.uncovered_host() == Some(*host);
            let harm = match (node.has_lost(model), is_injected) {
                (true, false) => Harm::LostRecords,
                (true, true) if !node.has_alarm_for(model) => Harm::MissedLoss,
                (false, true) => Harm::ControlFailed,
                _ => continue,
            };
            harms.push((harm, format!("{model} on db{host}: {node:?}")));
        }
    }

    let has_alarm = nodes.values().any(|node| !node.alarms.is_empty());
    let is_bad_roll = matches!(step, Step::BadRoll(_));
    let may_fail = is_bad_roll || (has_alarm && step.uncovered_host().is_some());
    // A reboot without a drain has no command that could report anything.
    let must_fail = is_bad_roll || (has_alarm && step != Step::Reboot);
    let has_version = |version: &str| after.versions.iter().all(|it| it == version);
    let has_wrong_version = match step {
        Step::Roll => *exit_code == 0 && !has_version(NEW),
        Step::Rollback => *exit_code == 0 && !has_version(OLD),
        Step::BadRoll(_) => !has_version(OLD),
        _ => false,
    };
    let was_not_tried = is_bad_roll && after.plan_status != "RolledBack";
    for (harm, has_occurred) in [
        (Harm::FalseSuccess, *exit_code == 0 && must_fail),
        (Harm::StepFailed, *exit_code != 0 && !may_fail),
        (Harm::WrongVersion, has_wrong_version),
        (Harm::ControlFailed, was_not_tried),
    ] {
        if has_occurred {
            harms.push((harm, format!("{after:?}")));
        }
    }
    harms
}
