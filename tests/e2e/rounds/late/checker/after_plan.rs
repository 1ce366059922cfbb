//! Checks that `status` reports a failure outside a plan, and that the host does nothing else about it.

use super::{Harm, Harms, names};
use crate::rounds::harness::hosts::name;
use crate::rounds::late::history::{History, Inspection};
use crate::rounds::late::script::{Failure, Script};

pub fn check(script: &Script, history: &History) -> Harms {
    let node = name(script.failing_node());
    if history.has_returned {
        return vec![(Harm::RolledBackOutsidePlan, node)];
    }
    let inspection = history.inspection.as_ref().expect("`status` was not read");
    let mut harms = check_inspection(script, inspection);
    if !history.has_returned_on_advice {
        harms.push((
            Harm::AdviceFailed,
            format!("`rollback` left {node} on the release"),
        ));
    }
    harms
}

pub fn check_inspection(script: &Script, inspection: &Inspection) -> Harms {
    let crashes = match script.failure {
        Failure::KeepsCrashing => check_repeated_crashes(script, inspection),
        _ => None,
    };
    let harms = check_losses(inspection).into_iter().chain(crashes);
    harms
        .map(|harm| (harm, format!("{inspection:?}")))
        .collect()
}

fn check_losses(inspection: &Inspection) -> Option<Harm> {
    if inspection.is_ok && !inspection.lost_models.is_empty() {
        Some(Harm::LossUnderOk)
    } else if !inspection
        .lost_models
        .is_subset(&inspection.reported_models)
    {
        Some(Harm::UnreportedLoss)
    } else {
        None
    }
}

fn check_repeated_crashes(script: &Script, inspection: &Inspection) -> Option<Harm> {
    if inspection.is_ok {
        Some(Harm::CrashesUnderOk)
    } else if !names(&inspection.headline, script.failing_node(), "crash") {
        Some(Harm::FailureNotShown)
    } else if inspection.rollback.is_none() {
        Some(Harm::AdviceFailed)
    } else {
        None
    }
}
