//! Ends the host's work with a failure. Chooses the failure's class and writes its message.
//!
//! The class tells the leader what went wrong. Two classes blame the release: `HealthGateFailed` (the
//! database did not become healthy) and `LauncherActivationFailed` (it did not start). They can
//! *quarantine* the release, which blocks further rolls of it.
//!
//! The cause may instead be the host, or *changed settings*: new arguments or environment variables with
//! which the database was started. This module then reports `RejoinFailed` or `ApplyFailed`, which
//! quarantine nothing.
//!
//! The *commit point* is the rename of the new binary into place.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::progress::Step;

use super::context::{Flow, StepContext};
use super::input::{Failure, FailureKind};
use super::ledger::Work;
use super::part::{Part, RestartPart};
use super::{fence, reports, revert};

/// Reports the work as failed. Before the commit point, the host first reverts the node to its state before
/// the update. After it, the host leaves the node as it is and waits for a rollback.
pub(super) fn fail(
    context: &mut StepContext,
    step: Step,
    class: Class,
    detail: impl Into<String>,
) -> Flow {
    // The firewall rules that shut clients out may be what keeps the database from starting. A rollback
    // that fails to start may therefore get one more attempt without them, instead of failing now.
    if let Some(flow) = fence::step_aside(context, step, class) {
        return flow;
    }
    // Remember if an update's release has failed to start. If the previous binary then fails to start in
    // the rollback too, this call reports that the host is at fault, and not the release.
    fence::compare_failed_starts(context, step, class);
    let detail = detail.into();
    let (reported_class, detail) = match suspect_settings(context, class) {
        Some((settings, blameless)) => (blameless, format!("{detail}; {settings}")),
        None => (class, detail),
    };
    let answer = IntentResult::Failed {
        step,
        class: reported_class,
        detail: add_log_hint(context, class, detail),
    };
    if context.work().is_some_and(|work| work.past_commit_point) {
        // After a failed rollback, the host may reinstall the binary that ran before it. Tell the leader
        // so, along with the failure.
        let outlook = will_fall_back(context, class).then_some(Outlook::FallsBack);
        reports::report_answer(context, answer);
        reports::attach_outlook(context, outlook);
        return Flow::Continue;
    }
    revert::revert_and_answer(context, answer)
}

/// If the database was started with changed settings that may have caused this failure, returns a
/// description of those settings and the class to report. That class never quarantines the release.
fn suspect_settings(context: &StepContext, class: Class) -> Option<(String, Class)> {
    let probe = context.memory.probe.as_ref()?;
    let settings = probe.manager.changed_settings.clone()?;
    let work = context.work().filter(|work| work.past_commit_point)?;
    let blameless = match class {
        Class::HealthGateFailed | Class::RejoinFailed => Class::RejoinFailed,
        Class::LauncherActivationFailed => Class::ApplyFailed,
        _ => return None,
    };
    // A rollback, or a plan that only restarts the same binary, never quarantines a release. Its class
    // therefore need not change.
    let can_quarantine = !work.is_rollback() && !work.intent.restart;
    Some((settings, if can_quarantine { blameless } else { class }))
}

/// Whether the database failed to start or to become healthy. A rollback may have to restore a database
/// backup before the start. While that is incomplete (`awaiting_restore`), this returns false, because the
/// host has not tried to start the database.
fn has_process_failed(context: &StepContext, class: Class) -> bool {
    matches!(
        class,
        Class::HealthGateFailed | Class::LauncherActivationFailed
    ) && context.ledger.binaries.awaiting_restore.is_none()
}

/// Whether this is a rollback whose binary does not come up, so that the host will reinstall the binary
/// that ran before the rollback (`working_binary`). The module `fallback` does that.
fn will_fall_back(context: &StepContext, class: Class) -> bool {
    let (Some(probe), Some(work)) = (&context.memory.probe, context.work()) else {
        return false;
    };
    let has_working_binary = work.past_commit_point && work.restart.working_binary.is_some();
    has_process_failed(context, class) && !probe.responds() && has_working_binary
}

/// If the database failed to start or to become healthy, extends the message `detail` with what the host
/// does next, why the process exited and where the database's log is.
fn add_log_hint(context: &StepContext, class: Class, detail: String) -> String {
    let manager = match &context.memory.probe {
        Some(probe) if has_process_failed(context, class) => &probe.manager,
        _ => return detail,
    };
    let mut parts = vec![detail];
    if will_fall_back(context, class) {
        parts.push("the host will try to reinstall the binary that worked".to_owned());
    }
    // Add the process manager's description of the last exit, as of the latest probe. Skip it after a
    // failed start, because `detail` then already describes a more recent exit.
    if class == Class::HealthGateFailed {
        parts.extend(manager.failure.clone());
    }
    if !manager.log_hint.is_empty() {
        parts.push(format!("database log: {}", manager.log_hint));
    }
    parts.join("; ")
}

/// Fails the work because an effect (an action on the host) has failed. A full disk overrides `class`,
/// because it is the more useful diagnosis. If the fault lies with the daemon or its host (`is_own`), the
/// release is not quarantined.
///
/// After a timeout, the message names the flag that allows more time. After a refusal by the data checks,
/// this also reports the options that override it.
pub(super) fn fail_with_effect_error(
    context: &mut StepContext,
    step: Step,
    class: Class,
    failure: &Failure,
) -> Flow {
    // A failed rollback keeps its class. It quarantines nothing anyway, and `fallback` needs the class to
    // recognize that the database did not start.
    let spares_release = failure.is_own && !context.work().is_some_and(Work::is_rollback);
    let class = match class {
        _ if failure.kind == FailureKind::DiskFull => Class::DiskFull,
        Class::HealthGateFailed | Class::LauncherActivationFailed if spares_release => {
            Class::ApplyFailed
        }
        class => class,
    };
    let flag = context
        .work()
        .and_then(|it| timeout_flag(step, it.progress.part));
    let mut detail = failure.detail.clone();
    if failure.kind == FailureKind::TimedOut
        && let Some(flag) = flag
    {
        detail = add_timeout_flag(context, detail, flag);
    }
    report_required_options(context, failure);
    fail(context, step, class, detail)
}

/// If the data checks have refused an operator's command, reports the options that would let it proceed,
/// such as `--accept-loss`. An automatic rollback reports none, because there is no command to add them to.
fn report_required_options(context: &mut StepContext, failure: &Failure) {
    let policy = context.work().and_then(|it| it.intent.data_policy.as_ref());
    let is_automatic = policy.is_some_and(|it| it.recovery);
    if !is_automatic && let Some(finding) = failure.required_options.as_deref() {
        reports::report(context, Report::data(vec![finding.clone()], false));
    }
}

/// Returns the command-line flag that sets the timeout of this step, if there is one. `Restarting` has one
/// timeout for the stop and one for the start, and `part` shows which of the two was running.
fn timeout_flag(step: Step, part: Part) -> Option<&'static str> {
    match step {
        Step::Staging => Some("--staging-deadline"),
        Step::Draining => Some("--drain-timeout"),
        Step::Restarting if RestartPart::from(part) == RestartPart::Stop => Some("--stop-timeout"),
        Step::Restarting => Some("--start-timeout"),
        _ => None,
    }
}

/// Appends the advice to raise `flag` to `detail`. A rollback gets no advice, because its command has no
/// timeout flags.
fn add_timeout_flag(context: &StepContext, detail: String, flag: &str) -> String {
    if context.work().is_some_and(Work::is_rollback) {
        return detail;
    }
    format!("{detail}; to allow more time, raise {flag}")
}

/// Like `add_timeout_flag`, but adds no advice if the database has exited, because more time would not
/// help.
pub(super) fn add_timeout_flag_if_running(
    context: &StepContext,
    detail: String,
    flag: &str,
) -> String {
    let probe = context.memory.probe.as_ref();
    if probe.is_some_and(|it| it.is_down() || context.memory.has_crashed(it)) {
        return detail;
    }
    add_timeout_flag(context, detail, flag)
}
