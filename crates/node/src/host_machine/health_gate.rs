//! Fails an update whose restarted database is not healthy, and decides whether the release is to
//! blame. The steps `Verifying`, `Rejoining` and `Soaking` call these functions.
//!
//! The failure's class assigns the blame. `HealthGateFailed` quarantines the release, which blocks
//! further rolls of it. `RejoinFailed` quarantines nothing, and is used if the cause may be the
//! network, the other nodes or the daemon's own probes.
//!
//! Some databases, such as etcd, run their own replication protocol. Their nodes are *members* of a
//! *group*, which is separate from the daemons' Raft cluster. Only the probe of a member has a
//! `replication` field, which shows whether the member has caught up with its group.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::limits::{HEALTH_AGE_MAX, RECONNECT_GRACE};
use aegis_updates_model::fleet::spread::Spread;
use aegis_updates_model::plans::progress::Step;

use super::context::{Flow, StepContext};
use super::failure;
use super::input::HealthProbe;
use super::ledger::{Phase, Work};
use super::part::RejoinPart;

/// How long a step that has timed out still waits for a probe. The leader gives up on a step once
/// `RECONNECT_GRACE` has passed since the step's timeout. This wait is five seconds shorter, so that the
/// host has time to report its own result first.
const LATE_PROBE_WAIT: Millis = Millis(RECONNECT_GRACE.0 - 5_000);

/// Handles a step that has exceeded `timeout`. Returns `None` if `probe` is a recent probe of the new
/// process, in which case the caller judges it. Otherwise the database's health is unknown, so this waits
/// up to `LATE_PROBE_WAIT` for another probe, and then fails the work without blaming the release.
pub(super) fn await_recent_probe(
    context: &mut StepContext,
    work: &Work,
    step: Step,
    probe: &HealthProbe,
    timeout: Millis,
) -> Option<Flow> {
    // A probe of a hung database is slow, so its result can be old before the next one arrives. Add the
    // probe's duration (`waited_ms`) to the age limit, or a hung database might never have a recent probe.
    let age_max_ms = HEALTH_AGE_MAX.0.saturating_add(probe.waited_ms);
    if probe.at_ms >= work.since_ms && probe.age_ms(context.now.ms) <= age_max_ms {
        return None;
    }
    if context.elapsed(work.since_ms) < timeout.0.saturating_add(LATE_PROBE_WAIT.0) {
        context.request_probe();
        return Some(Flow::Wait);
    }
    let detail = format!(
        "the database's health is unknown after {timeout}, because the health probes failed or \
         were too slow; see the daemon's log on that host"
    );
    Some(failure::fail(context, step, Class::RejoinFailed, detail))
}

/// Fails the work if the database has been unhealthy for longer than `health_grace`. Returns `None` if
/// the work may continue. Only a recent probe can fail the work, so that a host that was suspended does
/// not act on an outdated one.
pub(super) fn fail_if_unhealthy(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
) -> Option<Flow> {
    let Phase::At(step) = work.phase else {
        return None;
    };
    if is_catching_up(context, work, probe) {
        context.memory.catching_up_ms = probe.at_ms;
        return None;
    }
    let grace = work.intent.deadlines.health_grace;
    let since = context.memory.health.unhealthy_since_ms()?;
    // The time spent catching up does not count.
    let since = since.max(context.memory.catching_up_ms);
    if context.elapsed(since) <= grace.0 || probe.age_ms(context.now.ms) > HEALTH_AGE_MAX.0 {
        return None;
    }
    let detail = format!(
        "health checks failed for longer than {grace}: {}",
        probe.describe()
    );
    let detail = failure::add_timeout_flag_if_running(context, detail, "--health-grace");
    Some(fail_health_check(context, step, probe, detail))
}

/// Whether the restarted member has passed verification, runs the target without a crash, and is still
/// catching up with its group. A replica may report itself unhealthy while it loads its leader's data.
/// That time is limited by the timeout of the `Rejoining` step, and not by `health_grace`.
fn is_catching_up(context: &StepContext, work: &Work, probe: &HealthProbe) -> bool {
    let replication = probe.replication.as_ref();
    work.phase == Phase::At(Step::Rejoining)
        && RejoinPart::from(work.progress.part) == RejoinPart::AwaitPeers
        && replication.is_some_and(|it| it.caught_up.is_err())
        && probe.responds()
        && probe.database.digest == work.target_digest()
        && !context.memory.has_crashed(probe)
}

/// Fails the work because the database is unhealthy. If the cause may lie outside the release, the
/// class is `RejoinFailed`, which does not quarantine the release.
pub(super) fn fail_health_check(
    context: &mut StepContext,
    step: Step,
    probe: &HealthProbe,
    detail: String,
) -> Flow {
    match outside_cause(context, probe) {
        Some(cause) => failure::fail(
            context,
            step,
            Class::RejoinFailed,
            format!("{detail}; {cause}"),
        ),
        None => failure::fail(context, step, Class::HealthGateFailed, detail),
    }
}

/// Returns what, other than the release, may keep a running database from being healthy.
pub(super) fn outside_cause(context: &StepContext, probe: &HealthProbe) -> Option<&'static str> {
    let replicates = probe.replication.is_some();
    // A member that starts without a quorum may not respond at all.
    let is_running = probe.responds() || (replicates && !probe.is_down());
    // Nothing outside the release excuses a process that is not running, or that crashes.
    if !is_running || context.memory.has_crashed(probe) {
        None
    } else if probe.is_access_refused {
        // The database has responded, but the daemon's login or TLS settings kept the probe from
        // reading its health.
        Some("the daemon's settings may be the cause")
    } else if depends_on_unhealthy_nodes(context, probe) {
        Some("most other nodes are unhealthy too")
    } else if replicates && context.was_cut_off() {
        Some("the host lost contact with the others")
    } else {
        None
    }
}

/// Whether this database may be unhealthy because most other nodes are. The release may have broken those
/// too, so their state alone does not excuse it.
fn depends_on_unhealthy_nodes(context: &StepContext, probe: &HealthProbe) -> bool {
    let applied = context.memory.applied.as_ref();
    let spread = applied.map_or(Spread::Local, |applied| applied.spread);
    let replication = probe.replication.as_ref();
    let is_caught_up = replication.is_some_and(|it| it.caught_up.is_ok());
    // If the release has broken most of the group, the first member that is rolled back cannot form a
    // quorum alone. It stays unhealthy until others are rolled back too.
    let are_most_unhealthy = spread != Spread::Local;
    let is_rollback = context.work().is_some_and(Work::is_rollback);
    let awaits_others = replication.is_some() && are_most_unhealthy && is_rollback;
    // The cause is cluster-wide if a node that the plan has not changed is unhealthy too, or if the group
    // still replicates, which points to an alarm that fails every member's health check.
    spread.is_cluster_wide(is_caught_up) || awaits_others
}
