//! The `Soaking` step, the last of an update. The node is back in rotation, and must stay healthy for the
//! plan's soak period before the host reports success. This keeps a release that fails under real traffic from
//! reaching further nodes.
//!
//! The step ends with the *host checks*: the plan's hooks, and the checks in the host's configuration.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::plans::progress::Step;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::health_gate::{await_recent_probe, fail_health_check, fail_if_unhealthy};
use super::input::{FailureKind, HealthProbe};
use super::ledger::Work;
use super::part::SoakPart;
use super::{failure, statements, work};

/// The delay before the host checks are run again.
const CHECK_RETRY_INTERVAL: Millis = Millis(2_000);
const CHECK_TIMEOUT: Millis = Millis(10_000);

/// Waits until the database has been healthy for a full soak period, runs the host checks, and reports
/// success. A rollback has no soak period.
pub(super) fn drive_soaking(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let deadlines = &work.intent.deadlines;
    if let Some(flow) = fail_if_unhealthy(context, work, probe) {
        return flow;
    }
    let is_rollback = matches!(work.intent.goal, Goal::Rollback { .. });
    let soak = if is_rollback {
        Millis(0)
    } else {
        deadlines.soak
    };
    let healthy_since = context.memory.health.healthy_since_ms();
    let healthy_ms = healthy_since.map(|since| context.elapsed(since.max(work.since_ms)));
    if healthy_ms.is_none_or(|healthy_ms| healthy_ms < soak.0) {
        return wait_or_time_out(context, work, probe);
    }
    if probe.age_ms(context.now.ms) > HEALTH_AGE_MAX.0 {
        // The probe is stale, so the host may have been suspended. Do not report success on old
        // data.
        context.request_probe();
        return Flow::Wait;
    }
    // A successful `Effect::Check` advances the work's part to `Done`.
    let has_passed_checks = SoakPart::from(work.progress.part) == SoakPart::Done;
    // A rollback skips the host checks, so that a broken check cannot block it.
    if is_rollback || has_passed_checks {
        // Report whether clients' SQL statements fail more often than before the update. `conclude_soak`
        // returns false while it waits for current statement counters from the database.
        if !statements::conclude_soak(context, work) {
            return Flow::Wait;
        }
        return work::succeed(context, work);
    }
    run_host_checks(context, work)
}

/// Waits for a full soak period, or fails the work if `soaking_max` has passed.
fn wait_or_time_out(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let timeout = work.intent.deadlines.soaking_max();
    if context.elapsed(work.since_ms) < timeout.0 {
        return Flow::Wait;
    }
    if let Some(flow) = await_recent_probe(context, work, Step::Soaking, probe, timeout) {
        return flow;
    }
    let detail =
        format!("the database did not stay healthy for a full soak period within {timeout}");
    fail_health_check(context, Step::Soaking, probe, detail)
}

/// Runs the host checks, or handles the failure of their last run, which is in `progress.failure`.
///
/// A check that reports a failure (`FailureKind::Permanent`) is retried for `health_grace`, like an
/// unhealthy database, and then fails the update. A check that gives no result is retried indefinitely, and
/// the node's update stays in progress. A check that is itself out of order therefore neither rolls back a
/// good release nor lets a bad one continue.
fn run_host_checks(context: &mut StepContext, work: &Work) -> Flow {
    let Some(failure) = &work.progress.failure else {
        return context.run_for_work(Effect::Check {
            hooks: work.hooks(),
            timeout: CHECK_TIMEOUT,
        });
    };
    // Derive how long the check has been failing from the number of retries.
    let failing_ms = u64::from(work.progress.failed_attempts.saturating_sub(1))
        .saturating_mul(CHECK_RETRY_INTERVAL.0);
    let grace = work.intent.deadlines.health_grace;
    if failure.kind == FailureKind::Permanent && failing_ms > grace.0 {
        return failure::fail_with_effect_error(
            context,
            Step::Soaking,
            Class::HealthGateFailed,
            failure,
        );
    }
    let check_failed = failure.kind == FailureKind::Permanent;
    if !check_failed {
        // A missing result says nothing about the release, so it restarts the grace period.
        context.update_work(|work| work.progress.failed_attempts = 0);
    }
    context.retry_after(CHECK_RETRY_INTERVAL)
}
