//! Checks that good releases pass, that bad ones fail, and that the advice leads somewhere.

use super::{Harm, Harms, RECOVERY_TIME};
use crate::rounds::data::history::{History, InjectedFault};
use crate::rounds::data::script::{FaultKind, Feature, Release, Script};
use crate::rounds::harness::cli::CommandRun;

// The phrases with which a command reports each kind of cause.
const NO_DAEMON: &[&str] = &[
    "quorum was lost",
    "no quorum",
    "unreachable",
    "usable permit",
];
const NO_HELPER: &[&str] = &["helper process", "the sandbox", "write listener"];
const NO_LISTENER: &[&str] = &["write listener", "cannot store replicated writes"];
const SLOW_RESTART: &str = "so long that its clients were refused";
const NO_LOGIN: &[&str] = &["requires a login", "refused the login"];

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
        let is_excused = history
            .faults
            .iter()
            .any(|fault| explains(history, fault, run));
        match (script.release, run.exit_code) {
            (Release::Good | Release::CrashesLater(..), 0) => {}
            (Release::Good, _) if !is_excused && !is_explained => {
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

/// Whether the fault was in effect during the command, and can cause the failure that it reported.
fn explains(history: &History, fault: &InjectedFault, run: &CommandRun) -> bool {
    // If the fault left its node out of rotation, its effect lasts until the node is back.
    let outage = history.outage_at(fault.node, fault.period.end);
    let end = outage.map_or(fault.period.end, |outage| outage.end);
    if run.ended < fault.period.start || end.saturating_add(RECOVERY_TIME) < run.started {
        return false;
    }
    let output = Vec::from_iter(run.output.split_whitespace()).join(" ");
    // This finding about a login also appears in plans that succeed.
    let output = output
        .replace("because the database requires", "")
        .replace("because the database refused", "");
    let reports = |phrases: &[&str]| phrases.iter().any(|phrase| output.contains(*phrase));
    let lacks_daemon = matches!(run.exit_code, 5 | 7) || reports(NO_DAEMON);
    let is_paused_by_loss = run.exit_code == 13
        && history
            .reported_losses
            .keys()
            .any(|(node, _)| *node == fault.node);
    match fault.kind {
        // A stalled database can fail any step of a plan, but the daemons still respond.
        FaultKind::Stall => matches!(run.exit_code, 3 | 6 | 10 | 11 | 13),
        FaultKind::Partition => lacks_daemon,
        // A step's deadline also passes while the daemon is down.
        FaultKind::KilledDaemon => {
            lacks_daemon || is_paused_by_loss || reports(&["timed out", SLOW_RESTART])
        }
        FaultKind::KilledHelper => reports(NO_HELPER),
        FaultKind::KilledListener => is_paused_by_loss || reports(NO_LISTENER),
        FaultKind::ChangedLogin => is_paused_by_loss || reports(NO_LOGIN),
        FaultKind::FullDisk => run.lacks_space(),
    }
}
