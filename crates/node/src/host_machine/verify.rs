//! The `Verifying` step: keeps the restarted database out of rotation until it has passed several health
//! probes in a row at the expected version, and the comparison has found its data complete. A bad release
//! thus fails before clients reach it.

use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::health_gate::{await_recent_probe, fail_health_check};
use super::input::HealthProbe;
use super::ledger::{Phase, Work};
use super::{data_checks, exits, failure, rejoin, work};

impl Work {
    /// Returns how long the comparison must wait before it counts records, because it has started early.
    /// Returns `None` if it starts at the usual time.
    ///
    /// For example, if four healthy probes are required, the comparison counts after the third. In an update,
    /// its first attempt starts after the second, and lists the data files during that extra interval. A
    /// rollback does not start early, because its probes follow each other closely.
    pub fn comparison_lead(&self) -> Option<Millis> {
        let deadlines = &self.intent.deadlines;
        let is_first_attempt =
            self.phase == Phase::At(Step::Verifying) && self.progress.failed_attempts == 0;
        let starts_early =
            is_first_attempt && !self.is_rollback() && deadlines.health_successes > 2;
        starts_early.then_some(deadlines.health_interval)
    }
}

/// Waits for enough consecutive healthy probes at the expected version, and runs the data checks.
pub(super) fn drive_verifying(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let deadlines = &work.intent.deadlines;
    // Require at least one, because zero would disable verification.
    let required_probes = deadlines.health_successes.max(1);
    if context.memory.health.good_probes() >= required_probes {
        return finish_verification(context, work, probe);
    }
    if may_start_comparison(context, work, required_probes)
        && let Some(flow) = data_checks::verify_data(context, work)
    {
        return flow;
    }
    // Not verified yet. Fail early on repeated crashes or on a consistently wrong version.
    if let Some(detail) = exits::verification_failure(context, work, probe) {
        return failure::fail(context, Step::Verifying, Class::HealthGateFailed, detail);
    }
    if context.memory.health.wrong_versions() >= required_probes {
        let detail = describe_wrong_version(work, probe);
        return failure::fail(context, Step::Verifying, Class::VersionMismatch, detail);
    }
    wait_or_time_out(context, work, probe)
}

/// Completes the data checks of a healthy database, and moves on to `Rejoining`.
fn finish_verification(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    if let Some(flow) = data_checks::verify_data(context, work) {
        return flow;
    }
    // A database that `serves_alone` can take clients before its peers have seen it, so return it to
    // rotation now. If the undrain fails, `Rejoining` retries it.
    let can_serve_early = probe.serves_alone && work.progress.failure.is_none();
    if can_serve_early && !rejoin::waits_for_others(context, work) {
        if context.ledger.rotation.drained {
            return context.run_for_work(Effect::Undrain);
        }
        context.set_ready(true);
    }
    work::enter(context, Step::Rejoining)
}

/// Whether enough probes have passed to start the comparison while verification waits for the remaining
/// ones. That overlap shortens the time out of rotation.
///
/// The comparison must not pass while two or more probes are still to come. Until it passes, a rollback can
/// restore every data file from the copy that was made before the restart. A release that fails one of its
/// first probes should still get that complete restore.
fn may_start_comparison(context: &StepContext, work: &Work, required_probes: u32) -> bool {
    // With a lead, the comparison starts one probe sooner, but waits that long before it counts.
    let probes_left = if work.comparison_lead().is_some() {
        2
    } else {
        1
    };
    let probes_needed = required_probes.saturating_sub(probes_left).max(1);
    context.memory.health.good_probes() >= probes_needed && data_checks::is_comparison_due(context)
}

fn describe_wrong_version(work: &Work, probe: &HealthProbe) -> String {
    match (&probe.database.version, work.intent.goal.target_binary()) {
        (Some(reported), Some(target)) => {
            let expected = &target.version;
            format!("the database reports version {reported}, but the plan expects {expected}")
        }
        _ => probe.describe(),
    }
}

/// Waits for further probes, or fails the work if the verify timeout has passed.
fn wait_or_time_out(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let deadlines = &work.intent.deadlines;
    // The host's own actions, such as a data check, are not the release's fault. The timeout is therefore
    // extended by `own_ms`, the time from the start of this step to the end of the last action.
    // `verify_data` limits how often a check is repeated, so the timeout still expires.
    let own_ms = context.memory.changed_ms.saturating_sub(work.since_ms);
    let timeout = Millis(deadlines.verify.0.saturating_add(own_ms));
    if context.elapsed(work.since_ms) < timeout.0 {
        return Flow::Wait;
    }
    if let Some(flow) = await_recent_probe(context, work, Step::Verifying, probe, timeout) {
        return flow;
    }
    // Do not time out in the middle of a run of healthy probes.
    if context.memory.health.good_probes() > 0 {
        return Flow::Wait;
    }
    let detail = format!(
        "{}, {} after it started",
        probe.describe(),
        format_duration(timeout.0)
    );
    if context.memory.health.wrong_versions() > 0 {
        return failure::fail(context, Step::Verifying, Class::VersionMismatch, detail);
    }
    let detail = failure::add_timeout_flag_if_running(context, detail, "--verify-deadline");
    fail_health_check(context, Step::Verifying, probe, detail)
}
