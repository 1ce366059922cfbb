//! Checks that good releases pass, that bad ones fail, and that the advice leads somewhere.

use super::{Harm, Harms};
use crate::rounds::data::history::History;
use crate::rounds::data::script::{FaultKind, Feature, Release, Script};
use crate::rounds::harness::cli::CommandRun;

pub fn check(script: &Script, history: &History, harms: &mut Harms) {
    let describe = |run: &CommandRun| format!("`{}` exited with {}", run.line, run.exit_code);
    // After an interruption or a rollback that converts nothing, a plan may fail for good reasons.
    let mut plans = Vec::from_iter(history.commands.iter().filter(|run| run.starts_plan()));
    plans.sort_by_key(|run| run.started);
    let plans = plans
        .into_iter()
        .take_while(|run| !history.is_interrupted(run) && !run.skips_rehearsal());
    for (index, run) in plans.enumerate() {
        let is_candidate = run.line.contains("--url");
        let is_explained = history.refusals.iter().any(|refusal| refusal.command_started == run.started)
            || (index == 0 && script.has(Feature::LittleSpace) && run.lacks_space())
            // The operator's commands are random, so there may be nothing to roll back.
            || (run.is_rejected() && !is_candidate);
        let is_undisturbed = history
            .faults
            .iter()
            .all(|(_, period)| period.start > run.ended);
        match (script.release, run.exit_code) {
            (Release::Good | Release::CrashesLater(..), 0) => {}
            (Release::Good, _) if is_undisturbed && !is_explained => {
                harms.report(Harm::GoodPlanFailed, describe(run))
            }
            (_, 0) if is_candidate => harms.report(Harm::BadReleasePassed, describe(run)),
            _ => {}
        }
    }
    // Only a stalled database looks like a bad release.
    if let Some(reason) = &history.quarantine
        && !history.has_fault(&[FaultKind::Stall])
    {
        harms.report(Harm::GoodReleaseQuarantined, reason.clone());
    }
    if let Some(status) = &history.dead_end {
        harms.report(Harm::DeadEnd, status.clone());
    }
}
