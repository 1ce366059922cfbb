//! The steps of a node's update that follow the database restart: `Verifying`, `Rejoining` and
//! `Soaking`.
//!
//! The database must be healthy at the expected version before the node returns to rotation. It must then
//! *soak*, which is to stay healthy for a set time, before the host reports success and the next node can
//! be updated. This keeps a bad release from reaching clients or further nodes.
//!
//! - `Work` is the host's stored progress on the update. Each step consists of substeps, called *parts*.
//! - The *comparison* is the data check that counts the records, and compares them with the count from
//!   before the restart.
//! - *Host checks* are the plan's hooks and the checks in the host's configuration.
//! - A *baseline* is the time at which a peer database last saw this node's old process.
//! - To *undrain* is to undo the drain that took the database out of service before its restart.

use std::collections::BTreeMap;

use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::Rejoin;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::progress::Step;
use serde::{Deserialize, Serialize};

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::health_gate::{await_recent_probe, fail_health_check, fail_if_unhealthy, outside_cause};
use super::input::{FailureKind, HealthProbe};
use super::ledger::{Phase, Work};
use super::part::{RejoinPart, SoakPart};
use super::{data_checks, exits, failure, statements, work};

/// The interval between peer queries. Databases exchange heartbeats every few seconds.
const PEER_QUERY_INTERVAL: Millis = Millis(500);
const PEERS_TIMEOUT: Millis = Millis(2_000);
/// How long to wait for any peer to list this node before relying on the node's own health.
///
/// Aegis contacts its peers after two seconds and then every five.
const PEER_LISTING_TIMEOUT: Millis = Millis(10_000);
/// The delay before a failed undrain is retried.
const UNDRAIN_RETRY_INTERVAL: Millis = Millis(1_000);
/// The delay before the host checks are run again.
const CHECK_RETRY_INTERVAL: Millis = Millis(2_000);
const CHECK_TIMEOUT: Millis = Millis(10_000);

/// The evidence that the restarted database has rejoined its peers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerEvidence {
    /// Each peer's `last_seen` time for this node while the database was down. A later value shows
    /// that the node has rejoined.
    #[serde(rename = "marks")]
    pub baselines: Option<BTreeMap<String, Option<u64>>>,
    /// How the node was found to have rejoined. `None` until then.
    pub rejoin: Option<Rejoin>,
}

impl Work {
    /// Returns how long the comparison must wait before it counts records, because it has started early.
    /// Returns `None` if it starts at the usual time.
    ///
    /// Verification needs several healthy probes, and the comparison usually starts with one probe to go.
    /// In an update, its first attempt starts with two to go, and uses the extra probe interval only to
    /// list the data files. A rollback does not start early, because its probes follow each other closely.
    pub fn comparison_lead(&self) -> Option<Millis> {
        let deadlines = &self.intent.deadlines;
        let is_first_attempt =
            self.phase == Phase::At(Step::Verifying) && self.progress.failed_attempts == 0;
        (is_first_attempt && !self.is_rollback() && deadlines.health_successes > 2)
            .then_some(deadlines.health_interval)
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
    if may_compare_early(context, work, required_probes)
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
    if can_serve_early && !waits_for_others(context, work) {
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
fn may_compare_early(context: &StepContext, work: &Work, required_probes: u32) -> bool {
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
    // The timeout runs from the end of the host's last action (`changed_ms`), such as a data check, because
    // the time and load of those actions are not the release's fault. `verify_data` limits how often a
    // check is repeated, so the timeout still expires.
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

/// Returns the node to rotation. It waits until the database has rejoined its peers, undrains the node and
/// marks it ready. It then waits for the load balancers to notice, for at most the plan's `ready_settle`.
pub(super) fn drive_rejoining(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let deadlines = &work.intent.deadlines;
    if let Some(flow) = fail_if_unhealthy(context, work, probe) {
        return flow;
    }
    let timed_out = context.elapsed(work.since_ms) >= deadlines.rejoin.0;
    match RejoinPart::from(work.progress.part) {
        RejoinPart::AwaitPeers if work.peers.rejoin.is_some() => context.next_part(),
        // Some databases report their replication state. For those, rejoining means having caught up.
        RejoinPart::AwaitPeers if probe.replication.is_some() => {
            await_catch_up(context, work, probe, timed_out)
        }
        RejoinPart::AwaitPeers => await_peer_contact(context, work, timed_out),
        // Undrain, with retries until the step's timeout.
        RejoinPart::Undrain if waits_for_others(context, work) => Flow::Wait,
        RejoinPart::Undrain if !context.ledger.rotation.drained => return_to_rotation(context),
        RejoinPart::Undrain => match &work.progress.failure {
            Some(failure) if timed_out => failure::fail_with_effect_error(
                context,
                Step::Rejoining,
                Class::RejoinFailed,
                failure,
            ),
            Some(_) => context.retry_after(UNDRAIN_RETRY_INTERVAL),
            None => context.run_for_work(Effect::Undrain),
        },
        // Become ready, and give load balancers time to notice.
        RejoinPart::Settle if !context.ledger.rotation.ready => return_to_rotation(context),
        RejoinPart::Settle
            if !context.balancers_follow(work, work.since_ms, BalancerWait::ReadySettle) =>
        {
            Flow::Wait
        }
        RejoinPart::Settle => work::enter(context, Step::Soaking),
    }
}

/// Asks the peers repeatedly, until one of them has seen the new process, and fails the update at the
/// timeout. A rollback does not wait, and relies on the node's own health.
fn await_peer_contact(context: &mut StepContext, work: &Work, timed_out: bool) -> Flow {
    if matches!(work.intent.goal, Goal::Rollback { .. }) {
        return accept_own_health(context);
    }
    // Some databases list no peers, so waiting could never succeed. If no peer has listed this node after
    // `PEER_LISTING_TIMEOUT` or by the step's timeout, rely on the node's own health.
    let peers_had_time =
        has_peer_baseline(work) && context.elapsed(work.since_ms) >= PEER_LISTING_TIMEOUT.0;
    if !is_listed_by_any_peer(work.peers.baselines.as_ref()) && (timed_out || peers_had_time) {
        return accept_own_health(context);
    }
    if timed_out {
        let detail = match &work.progress.failure {
            Some(failure) => format!("failed to query any peer: {}", failure.detail),
            None => "no healthy peer saw this database rejoin".to_owned(),
        };
        let detail = failure::add_timeout_flag_if_running(context, detail, "--rejoin-deadline");
        return failure::fail(context, Step::Rejoining, Class::RejoinFailed, detail);
    }
    context.memory.retry_at_ms = context.now.ms.saturating_add(PEER_QUERY_INTERVAL.0);
    context.run_for_work(Effect::AskPeers {
        timeout: PEERS_TIMEOUT,
    })
}

/// Waits until the database has caught up with its replication group. At the timeout an update
/// fails, but a healthy rollback continues, because there is no older binary to return to.
fn await_catch_up(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
    timed_out: bool,
) -> Flow {
    let replication = probe.replication.as_ref();
    match replication.and_then(|replication| replication.caught_up.as_ref().err()) {
        None => {
            context.update_work(|work| work.peers.rejoin = Some(Rejoin::Peers));
            context.next_part()
        }
        Some(_) if !timed_out => Flow::Wait,
        Some(_) if probe.database.healthy && matches!(work.intent.goal, Goal::Rollback { .. }) => {
            accept_own_health(context)
        }
        Some(why) => {
            let timeout = work.intent.deadlines.rejoin;
            let detail = format!("the database did not catch up within {timeout}: {why}");
            let detail = match outside_cause(context, probe) {
                Some(cause) => format!("{detail}; {cause}"),
                None => failure::add_timeout_flag_if_running(context, detail, "--rejoin-deadline"),
            };
            failure::fail(context, Step::Rejoining, Class::RejoinFailed, detail)
        }
    }
}

/// Whether this node must stay out of rotation until every node is verified. That applies in a *hard fork*,
/// a plan that updates all nodes together, and rolls all back if one fails. Without the wait, clients could
/// write to a release that is then rolled back because of another node.
fn waits_for_others(context: &StepContext, work: &Work) -> bool {
    let applied = context.memory.applied.as_ref();
    let has_unverified_peers = applied.is_none_or(|applied| applied.others_unverified);
    work.intent.hard_fork && !work.is_rollback() && has_unverified_peers
}

/// Accepts the node's own health as evidence that it has rejoined.
fn accept_own_health(context: &mut StepContext) -> Flow {
    context.update_work(|work| work.peers.rejoin = Some(Rejoin::SelfCheck));
    context.next_part()
}

/// Makes the node ready and starts the `ready_settle` timer.
fn return_to_rotation(context: &mut StepContext) -> Flow {
    let now_ms = context.now.ms;
    context.set_ready(true);
    context.update_work(|work| {
        work.progress.part = RejoinPart::Settle.into();
        work.since_ms = now_ms;
        work.progress.failure = None;
    });
    Flow::Continue
}

/// Handles the times at which the healthy peers last saw this node. A peer's time is `None` if it does not
/// list the node. Before `Rejoining`, the times become the baselines. In `Rejoining`, a time after its
/// baseline shows that the node has rejoined.
pub(super) fn handle_peer_responses(
    context: &mut StepContext,
    peers: BTreeMap<String, Option<u64>>,
) {
    let Some(work) = &mut context.ledger.work else {
        return;
    };
    work.progress.failure = None;
    if work.phase != Phase::At(Step::Rejoining) {
        work.peers.baselines = Some(peers);
        context.next_part();
        return;
    }
    let baselines = work.peers.baselines.get_or_insert_default();
    // There is no healthy peer to ask.
    if peers.is_empty() {
        work.peers.rejoin = Some(Rejoin::SelfCheck);
    }
    for (peer, last_seen) in peers {
        match (baselines.get(&peer), last_seen) {
            // The peer has started to list this node.
            (Some(None), Some(_)) => work.peers.rejoin = Some(Rejoin::Peers),
            (Some(Some(baseline)), Some(last_seen)) if last_seen > *baseline => {
                work.peers.rejoin = Some(Rejoin::Peers);
            }
            // The peer has not seen the new process yet.
            (Some(_), _) => {}
            // This peer was not reachable earlier, so its first response is the baseline.
            (None, _) => {
                baselines.insert(peer, last_seen);
            }
        }
    }
    if work.peers.rejoin.is_some() {
        context.memory.retry_at_ms = 0;
    }
}

/// Waits until the database has been healthy for a full soak period, runs the host checks, and reports
/// success. A rollback has no soak period. Fails if no such period is completed within `soaking_max`.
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
        let soak_timeout = deadlines.soaking_max();
        if context.elapsed(work.since_ms) >= soak_timeout.0 {
            if let Some(flow) =
                await_recent_probe(context, work, Step::Soaking, probe, soak_timeout)
            {
                return flow;
            }
            let detail = format!(
                "the database did not stay healthy for a full soak period within {soak_timeout}"
            );
            return fail_health_check(context, Step::Soaking, probe, detail);
        }
        return Flow::Wait;
    }
    if probe.age_ms(context.now.ms) > HEALTH_AGE_MAX.0 {
        // The probe is stale, so the host may have been suspended. Do not report success on old
        // data.
        context.request_probe();
        return Flow::Wait;
    }
    // A rollback skips the host checks, so that a broken check cannot block it.
    if is_rollback || SoakPart::from(work.progress.part) == SoakPart::Done {
        // Report whether clients' SQL statements fail more often than before the update. `conclude_soak`
        // returns false while it waits for current statement counters from the database.
        if !statements::conclude_soak(context, work) {
            return Flow::Wait;
        }
        return work::succeed(context, work);
    }
    run_host_checks(context, work)
}

/// Runs the host checks and handles their failures.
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
    context.memory.retry_at_ms = context.now.ms.saturating_add(CHECK_RETRY_INTERVAL.0);
    let check_failed = failure.kind == FailureKind::Permanent;
    context.update_work(|work| {
        work.progress.failure = None;
        // A missing result says nothing about the release, so it restarts the grace period.
        work.progress.failed_attempts = if check_failed {
            work.progress.failed_attempts
        } else {
            0
        };
    });
    Flow::Continue
}

/// Whether any peer has responded to a query, even if it did not list this node.
fn has_peer_baseline(work: &Work) -> bool {
    work.peers
        .baselines
        .as_ref()
        .is_some_and(|baselines| !baselines.is_empty())
}

/// Whether any peer lists this node. With authentication enabled, Aegis lists no peers at all, and
/// treating that as a failure would fail every update.
fn is_listed_by_any_peer(baselines: Option<&BTreeMap<String, Option<u64>>>) -> bool {
    baselines.is_some_and(|baselines| baselines.values().any(Option::is_some))
}
