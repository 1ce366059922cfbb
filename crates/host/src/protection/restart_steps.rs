//! Runs the data checks of one planned restart, as the host's state machine requests them:
//!
//! 1. `rehearse` tries the new binary on a copy of the data, while the node still serves.
//! 2. `protect` shuts clients out, counts the records and decides what to restore.
//! 3. `Protector::before_start` copies and restores files while the database is down.
//! 4. `compare` counts the records after the start, and compares the two counts.
//! 5. `replay` delivers the writes that peers have replicated meanwhile, and lets clients in.
//!
//! The `node` crate's `procedure` makes the decisions, and keeps its progress in `state.records`. The
//! functions here call it, and turn its findings into notes for the operator.

use aegis_updates_host_database::aegis::VAULT_MODEL;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_node::data::procedure::{self, Purpose};
use aegis_updates_node::host_machine::{
    DataCopy, DataEffect, DataOutcome, Failure, FailureKind, Protection, Work,
};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::session::Session;
use super::site::Site;
use super::state::State;
use super::{Protector, fence, secrets};

/// The newest real Aegis that the tests run. A newer version only gets a warning.
const NEWEST_TESTED_AEGIS: &str = "0.3.0";

impl Protector {
    /// Runs one step of the data checks, and logs its notes for the operator. `work` is the update or
    /// rollback to which the step belongs.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn run(
        &self,
        effect: &DataEffect,
        work: Option<&Work>,
        cancel: &CancellationToken,
    ) -> Result<DataOutcome, Failure> {
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect
            && task.policy.restore_copy.is_some()
        {
            self.site.adapter.check_restorable("--restore-copy")?;
        }
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        let outcome = match effect {
            DataEffect::Rehearse(task) => rehearse(&mut session, task, work, cancel).await?,
            DataEffect::Protect(task) => protect(&mut session, task, work).await?,
            DataEffect::Compare => compare(&mut session, work).await?,
            DataEffect::Replay => replay(&mut session)
                .await
                .map_err(|why| Failure::new(FailureKind::Transient, why.to_string()))?,
        };
        for note in &outcome.notes {
            tracing::info!(effect = effect.name(), note = note.text);
        }
        Ok(outcome)
    }

    /// Whether this binary must be installed without execute permission, because files have to be copied
    /// or restored before it starts. Returns true if the state cannot be read.
    pub(crate) async fn delays_start_of(&self, binary: Digest) -> bool {
        let state = State::load(&self.site.helper).await;
        state.map_or(true, |it| it.records.delays_start_of(binary))
    }

    /// Copies and restores data while the database is down, before `binary` starts. Safe to repeat.
    ///
    /// `copy` requests the copy of the whole data directory for `roll --back-up-data`. Without it, a rollback
    /// restores such a copy of `binary`'s files, if one exists.
    pub(crate) async fn before_start(
        &self,
        binary: Digest,
        copy: Option<&DataCopy>,
        is_rollback: bool,
    ) -> Result<(), Failure> {
        // The host may have opened the fence for the process manager's stop command, which can need to
        // connect to the database. The database has stopped, so close the fence again.
        self.fence.end_admission().await;
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        let Some(copy) = copy else {
            let purpose = if is_rollback {
                Purpose::Rollback
            } else {
                Purpose::Other
            };
            return Ok(procedure::before_start(&mut session, binary, purpose).await?);
        };
        let id = CopyId::whole_directory(copy.plan, copy.binary);
        let purpose = Purpose::BackedUpUpdate(&id, copy.binary);
        let prepare = procedure::before_start(&mut session, binary, purpose);
        let limit = copy.timeout;
        let Ok(prepared) = timeout(limit.as_duration(), prepare).await else {
            let why = format!("copying the data directory timed out after {limit}");
            return Err(Objection::Failed(DataError::failed(why)).into());
        };
        Ok(prepared?)
    }

    /// Makes the data checks forget the restart in progress, because a database backup is about to replace
    /// all data.
    pub(crate) async fn abandon_restart(&self) -> Result<(), Failure> {
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        let abandoned = procedure::abandon(&mut session).await;
        abandoned.map_err(Objection::Failed)?;
        // Record the exit of the database's process now. The host reads the vault's files to learn whether
        // that process held secrets that are now lost, and the backup may replace those files.
        let keeps_export = true;
        if let Err(why) = Box::pin(procedure::catch_up(&mut session, keeps_export)).await {
            tracing::warn!(%why, "cannot record the database's exit before the restore");
        }
        Ok(())
    }
}

async fn rehearse(
    session: &mut Session<'_>,
    task: &DataTask,
    work: Option<&Work>,
    cancel: &CancellationToken,
) -> Result<DataOutcome, Failure> {
    session.is_rehearsal = true;
    let mut settings_notes = prepare_task(session, task, work).await?;

    let Some(rehearsed) = cancel.run_until_cancelled(session.rehearse(task)).await else {
        return Err(Failure::cancelled());
    };
    let prepared = rehearsed.map_err(|objection| session.explain(task, objection))?;

    let mut findings = prepared.findings;
    let deadlines = work
        .map(|it| it.intent.deadlines.clone())
        .unwrap_or_default();
    let long_wait_warning = session.record_forecast(task, &deadlines, &findings).await;
    findings.extend(long_wait_warning);
    let mut outcome =
        DataOutcome::from_rehearsal(&findings, session.observations.will_fail_requests);

    let notes = &mut outcome.notes;
    if prepared.is_checked {
        // If the plan changes the database's settings, test that both binaries start with them.
        let tried = Box::pin(session.try_settings(task)).await;
        settings_notes.extend(tried.map_err(|objection| session.explain(task, objection))?);
        notes.extend(untested_version_note(session.site, task));
        if !task.is_rollback {
            // These warn about the directory in which the copies are stored.
            notes.extend(session.store_notes().await.iter().map(NodeFinding::notice));
        }
    }
    // A load balancer moves the clients during the drain, and their unreplicated writes stay on that node.
    if session.site.strands_writes().await {
        notes.push(NodeFinding::strands_writes());
    }
    notes.extend(settings_notes.iter().map(NodeFinding::notice));
    Ok(outcome)
}

async fn protect(
    session: &mut Session<'_>,
    task: &DataTask,
    work: Option<&Work>,
) -> Result<DataOutcome, Failure> {
    let settings_notes = prepare_task(session, task, work).await?;
    session.protector.last_rehearsal.begin_restart();
    fence::begin_client_wait(&mut session.state);

    let prepared = procedure::protect(session, task).await;
    let prepared = prepared.map_err(|objection| session.explain(task, objection))?;
    let protection = Protection {
        comparison_due: prepared.is_checked,
        // If the process manager cannot keep the database stopped while files are copied or restored, the
        // start lock alone keeps it down.
        stays_down: prepared.is_checked
            && session.site.process.check_can_stay_stopped().await.is_ok(),
        // A listener is storing the peers' writes.
        holds_writes: session.state.restart_coverage.is_some(),
        // If the start fails, it may be repeated without the firewall rules.
        may_step_aside: session.state.records.may_step_aside(),
    };
    let mut outcome = DataOutcome::from_findings(&prepared.findings);
    outcome.protection = protection;
    let notes = settings_notes.iter().map(NodeFinding::notice);
    outcome.notes.extend(notes);
    Ok(outcome)
}

/// Begins both `rehearse` and `protect`. For an update, it stores the settings with which the new binary will
/// start, and returns the notes about them. For a rollback without record counts, it checks the copy on
/// which that rollback relies.
async fn prepare_task(
    session: &mut Session<'_>,
    task: &DataTask,
    work: Option<&Work>,
) -> Result<Vec<String>, Failure> {
    if task.is_rollback {
        if !session.state.records.is_checked() {
            let usable = session.check_whole_copy_is_usable(task.target).await;
            usable.map_err(Objection::Failed)?;
        }
        return Ok(Vec::new());
    }
    let Some(work) = work else {
        return Ok(Vec::new());
    };
    let settings = &session.protector.settings;
    let staged = settings.stage(&mut session.state, task, &work.intent, session.is_rehearsal);
    Ok(Box::pin(staged).await?)
}

async fn compare(session: &mut Session<'_>, work: Option<&Work>) -> Result<DataOutcome, Failure> {
    session.is_comparison = true;
    // This step normally starts when the database needs one more healthy probe. It may start `lead` earlier,
    // to list the data files in advance. The records are still counted at the usual time.
    if let Some(lead) = work.and_then(Work::comparison_lead) {
        session.count_not_before = Some(Instant::now() + lead.as_duration());
    }
    // If this restart has given Aegis its first user, the count needs that user's login.
    session.adopt_first_administrator().await;

    // `verify` ends the restart, so read these first.
    let was_restarted = session.state.records.has_started();
    let restart_copy = session.state.records.restart_copy().cloned();
    let findings = procedure::verify(session).await?;
    session.record_restart_time().await;
    if findings.iter().any(is_loss_of_secrets) {
        Box::pin(secrets::names::record_lost(session.site)).await;
    }

    let mut outcome = DataOutcome::from_findings(&findings);
    let was_compared = !findings.iter().any(is_skipped_comparison)
        && session.state.records.last_reading().is_some();
    if was_restarted && was_compared {
        outcome.notes.push(NodeFinding::checked());
    }
    if let Some(copy) = restart_copy {
        outcome.notes.extend(session.describe_copy(copy).await);
    }
    let removed_by_restore = session.take_removed().await.map(NodeFinding::notice);
    outcome.notes.extend(removed_by_restore);
    Ok(outcome)
}

async fn replay(session: &mut Session<'_>) -> Result<DataOutcome, DataError> {
    // The ledger has stored the losses that `compare` found, so remove them from the stored state.
    procedure::confirm_reported(session).await?;
    session.protector.fence.replay(&mut session.state).await
}

fn is_loss_of_secrets(finding: &Finding) -> bool {
    matches!(finding, Finding::Lost(loss) if loss.model == VAULT_MODEL)
}

const fn is_skipped_comparison(finding: &Finding) -> bool {
    matches!(
        finding,
        Finding::NotCompared(_) | Finding::UnsavedExit | Finding::InMemory
    )
}

/// Returns a warning if the task's target is an Aegis that is newer than `NEWEST_TESTED_AEGIS`.
fn untested_version_note(site: &Site, task: &DataTask) -> Option<NodeFinding> {
    let version = task.version.as_ref()?;
    if site.adapter.as_aegis().is_err() || !is_below(NEWEST_TESTED_AEGIS, version) {
        return None;
    }
    Some(NodeFinding::notice(format!(
        "Aegis {version} is newer than any version that aegis-updates was tested with \
         ({NEWEST_TESTED_AEGIS}); see docs/reference/aegis-versions.md"
    )))
}
