//! The `Staging` step, which prepares an update while the node still serves. It has three parts:
//!
//! 1. *Preflight* checks the node, and reports the binary that a rollback would return to (the *rollback
//!    target*).
//! 2. *Fetch* downloads and verifies the new binary (the *target*).
//! 3. *Rehearse* tries the target on a copy of the data, if the plan has data checks.
//!
//! Staging does not disrupt the database, so it needs no permit. Even a successful staging ends with
//! `revert_and_answer`, which leaves the node in rotation and reports the result.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::deadlines::InFlight;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::input::{Failure, FailureKind, HealthProbe};
use super::ledger::Work;
use super::part::StagingPart;
use super::{data_checks, failure, fallback, probes, reports, revert};

/// How long to wait for the installed binary's digest, which takes time to compute after the daemon
/// starts.
const INSTALLED_DIGEST_TIMEOUT: Millis = Millis(30_000);
/// The delay between download attempts doubles from one second up to this limit. A download server that
/// restarts is thus retried soon, and one that is down is not polled every second by every host.
const BACKOFF_MAX: Millis = Millis(60_000);

impl super::Ledger {
    /// Whether staging has reached its last part, the rehearsal.
    pub fn is_rehearsing(&self) -> bool {
        let Some(work) = &self.work else {
            return false;
        };
        let policy = work.intent.checked_policy();
        self.step() == Some(Step::Staging)
            && StagingPart::from(work.progress.part) == StagingPart::Rehearse
            && policy.is_some_and(|it| !it.skip_rehearsal)
    }
}

/// Runs the next part of staging: the preflight checks, the download, then the rehearsal.
pub(super) fn drive_staging(context: &mut StepContext, work: &Work, probe: &HealthProbe) -> Flow {
    let Goal::Stage {
        target,
        url,
        allow_drift,
        back_up_data,
    } = &work.intent.goal
    else {
        return Flow::Wait;
    };
    match StagingPart::from(work.progress.part) {
        StagingPart::Preflight if *back_up_data && probe.replication.is_some() => {
            let detail = "--back-up-data cannot be used with a database that replicates, because a restored \
                          member would lack writes that it has acknowledged; roll without it, \
                          and with --irreversible if the release changes the data format";
            refuse(context, detail.to_owned())
        }
        StagingPart::Preflight => preflight(context, work, probe, target, *allow_drift),
        StagingPart::Fetch => fetch(context, work, target, url.as_ref(), *back_up_data),
        StagingPart::Rehearse => data_checks::rehearse(context, work)
            .unwrap_or_else(|| revert::revert_and_answer(context, IntentResult::Staged)),
        StagingPart::Done => revert::revert_and_answer(context, IntentResult::Staged),
    }
}

/// Checks that the node can be updated and rolled back, and reports its rollback target.
/// Failing here keeps such problems from surfacing after the node is drained.
fn preflight(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
    target: &Binary,
    allow_drift: bool,
) -> Flow {
    // Use a probe from after the plan started. An operator may have just edited the database's
    // unit and started the plan for that reason.
    if probe.at_ms < work.since_ms {
        context.request_probe();
        return Flow::Wait;
    }
    // The database may be serving clients, but it rejects the daemon's login or TLS settings. The daemon
    // could not check its health after a restart either, so refuse now.
    if probes::serves_unobserved(context, probe) {
        return refuse(context, probe.describe());
    }
    // The process manager would start another file than the one that an update replaces.
    if let Some(detail) = probe.manager.other_program.clone() {
        return refuse(context, detail);
    }
    // A rollback and the repair of a node that is down must stay possible.
    if let Some(detail) = probe.manager.obstacle.clone()
        && !work.stages_rollback()
        && !probe.is_down()
    {
        return refuse(context, detail);
    }
    // Wait a limited time for the installed binary's digest.
    if probe.database.installed.is_none()
        && context.elapsed(work.since_ms) < INSTALLED_DIGEST_TIMEOUT.0
    {
        context.request_probe();
        return Flow::Wait;
    }
    if let Some(detail) = find_outside_change(work, probe, allow_drift) {
        return refuse(context, detail);
    }
    // A database with its own replication, such as etcd, can report the oldest version that its members
    // accept. Refuse a target that is older.
    if let Some(flow) = fallback::refuse_old_version(context, work, Step::Staging, target) {
        return flow;
    }
    let Some(rollback_target) = choose_rollback_target(context, probe) else {
        let detail = format!(
            "no binary to roll back to: {} and has never been seen healthy",
            probe.describe()
        );
        return refuse(context, detail);
    };
    reports::report(context, Report::Preflight { rollback_target });
    choose_next_part(context, work, probe, target)
}

/// Returns the binary that a rollback would return to, which is normally the running one if it is healthy.
/// If the data has not been checked since the last restart, that binary may have lost data, so the last
/// good binary comes first.
fn choose_rollback_target(context: &StepContext, probe: &HealthProbe) -> Option<Binary> {
    let healthy = probe.healthy_binary();
    let last_good = context.ledger.binaries.last_good.clone();
    if data_checks::is_comparison_due(context) {
        last_good.or(healthy)
    } else {
        healthy.or(last_good)
    }
}

fn refuse(context: &mut StepContext, detail: String) -> Flow {
    failure::fail(context, Step::Staging, Class::StagingFailed, detail)
}

/// Returns the reason to refuse staging because of a change made outside aegis-updates, if there is one.
/// *Drift* is a change to the binary or its settings that a restart would override, or that a rollback
/// could not undo. `--allow-drift` permits drift, but not the restart of a database that an operator has
/// stopped.
fn find_outside_change(work: &Work, probe: &HealthProbe, allow_drift: bool) -> Option<String> {
    let manager = &probe.manager;
    let installed = probe.database.installed;
    if let Some(running) = probe.database.digest
        && installed != Some(running)
        && !allow_drift
    {
        return Some(format!(
            "drift: {} is installed but {} is running; add `--allow-drift` to install this plan's \
             binary, or run `aegis-updates status` to see how to start the installed one",
            installed.map_or("no file".to_owned(), |digest| digest.short()),
            running.short(),
        ));
    }
    // Do not restart a database that an operator has stopped. A rollback is exempt, because the failed plan
    // may have caused the stop.
    if manager.stopped_by_operator && probe.is_down() && !work.stages_rollback() {
        return Some(format!(
            "the database was stopped through {}; start it there, or exclude this node from the plan",
            manager.name
        ));
    }
    // If the process manager cannot be queried, a change cannot be ruled out.
    if let Some(error) = &manager.query_error {
        return Some(error.clone());
    }
    match &manager.drift {
        Some(drift) if !allow_drift => Some(format!("{drift}; fix this or add `--allow-drift`")),
        _ => None,
    }
}

/// Continues after the preflight checks with the download, or with the rehearsal if no download is
/// needed. Ends staging if the node already runs the target, and fails if that binary reports another
/// version.
fn choose_next_part(
    context: &mut StepContext,
    work: &Work,
    probe: &HealthProbe,
    target: &Binary,
) -> Flow {
    let observed = &probe.database;
    // Two cases need a restart but no download. One is a plan that only restarts the current binary. The
    // other is a node that runs the target already, but whose data has not been checked since that start.
    let is_unverified_target = probe.serves(target) && data_checks::is_comparison_due(context);
    if work.intent.restart || is_unverified_target {
        return context.skip_to(StagingPart::Rehearse);
    }
    if probe.serves(target) {
        return revert::revert_and_answer(context, IntentResult::AlreadyOnTarget);
    }
    // The node is healthy and has the target's digest, yet `serves` was false above. The binary therefore
    // reports another version than the plan expects.
    if observed.healthy && observed.digest == Some(target.digest) {
        let detail = format!(
            "the node already runs this binary, but {}",
            probe.describe()
        );
        return failure::fail(context, Step::Staging, Class::VersionMismatch, detail);
    }
    context.skip_to(StagingPart::Fetch)
}

/// Downloads the target. A rollback has no URL, and instead checks that this host still has that binary.
/// Transient failures are retried up to `staging_retries` times, within the staging timeout.
fn fetch(
    context: &mut StepContext,
    work: &Work,
    target: &Binary,
    url: Option<&String>,
    back_up_data: bool,
) -> Flow {
    let deadlines = &work.intent.deadlines;
    let remaining_ms = deadlines
        .staging
        .0
        .saturating_sub(context.elapsed(work.since_ms));
    if let Some(failure) = &work.progress.failure {
        let is_transient = matches!(failure.kind, FailureKind::Transient | FailureKind::TimedOut);
        let has_retries = work.progress.failed_attempts <= deadlines.staging_retries;
        if !is_transient || !has_retries || remaining_ms == 0 {
            return fail_staging(context, failure);
        }
        let backoff = Millis(backoff_ms(context, work));
        return context.retry_after(backoff);
    }
    if remaining_ms == 0 {
        let failure = Failure::new(FailureKind::TimedOut, "staging timed out");
        return fail_staging(context, &failure);
    }
    let timeout = Millis(remaining_ms);
    let probe = context.memory.probe.as_ref();
    let running = probe.and_then(|probe| probe.database.version.clone());
    context.run_for_work(match url {
        Some(url) => Effect::Stage {
            target: target.clone(),
            running,
            url: url.clone(),
            back_up_data,
            hands_over_work: deadlines.in_flight == InFlight::Delegate,
            hooks: work.hooks(),
            timeout,
        },
        None => Effect::CheckBackup {
            digest: target.digest,
            restore: work.intent.backup_to_restore.clone(),
        },
    })
}

fn fail_staging(context: &mut StepContext, failure: &Failure) -> Flow {
    failure::fail_with_effect_error(context, Step::Staging, Class::StagingFailed, failure)
}

/// Returns the exponential backoff plus up to 25% jitter, so that hosts that failed together do not retry
/// together. The jitter is a hash of the node, generation and attempt, because the host's decisions must
/// be deterministic.
fn backoff_ms(context: &StepContext, work: &Work) -> u64 {
    let base_delay_ms = 1_000_u64
        .checked_shl(work.progress.failed_attempts.saturating_sub(1).min(16))
        .unwrap_or(BACKOFF_MAX.0)
        .min(BACKOFF_MAX.0);
    let seed = format!(
        "{} {} {}",
        context.ledger.node, work.intent.generation, work.progress.failed_attempts
    );
    let jitter = Digest::of(seed.as_bytes());
    let jitter = u64::from(jitter.as_bytes().first().copied().unwrap_or(0));
    // `jitter` is one byte, which is scaled to between 0% and 25% of the delay.
    base_delay_ms + base_delay_ms / 4 * jitter / 255
}
