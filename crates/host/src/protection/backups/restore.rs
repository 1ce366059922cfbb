//! The daemon's steps of `node restore`. The command unpacks the archive into a copy, and the daemon checks
//! that a restart could restore that copy. The command then creates the plan, which needs two things from
//! this file: a trial that is compared with the archive's manifest, and the import of its secrets.

use aegis_updates_host_database::aegis::USERS;
use aegis_updates_host_os::{MutexExt as _, run_blocking, unix_ms};
use aegis_updates_model::data::{
    BackupError, CopyId, DataError, DataTask, Storage, Trial, TrialOutcome,
};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_node::claim::Claim;
use aegis_updates_node::data::filled_models;
use aegis_updates_node::data::host::{DataHost as _, Sampling};
use aegis_updates_node::data::procedure::backup::check_restore;

use super::create::clean_up;
use crate::archive::format::{Attachment, Memory};
use crate::archive::protocol::{Begun, Connection, RestoreRequest, Target, Written};
use crate::helper::Job;
use crate::helper::file_jobs::{FileJob, Location};
use crate::protection::Protector;
use crate::protection::session::Session;
use crate::protection::state::State;

/// The models that a new node has without any client's write.
const ACCOUNT_MODELS: [&str; 2] = ["users", "roles"];

pub(super) async fn run(
    protector: &Protector,
    connection: &mut Connection,
    request: RestoreRequest,
) {
    let result = match begin(protector, connection, &request).await {
        Ok(location) => {
            let copy = request.manifest.copy();
            let checked = tokio::select! {
                checked = check(protector, connection, request) => checked,
                why = protector.await_claim(Claim::Restart) => Err(why),
            };
            if checked.is_err() {
                // The command may hold the lock on the copies until it has read this response, and a
                // restart needs that lock.
                if connection.send(&checked).await.is_ok()
                    && let Err(error) = connection.resume_command()
                {
                    tracing::warn!(%error, "cannot signal `node restore`");
                }
                discard(protector, location, copy).await;
                return clean_up(protector).await;
            }
            checked
        }
        Err(why) => Err(why),
    };
    clean_up(protector).await;
    let _ = connection.send(&result).await;
}

/// Waits for the node, and tells the command where to unpack the archive.
async fn begin(
    protector: &Protector,
    connection: &mut Connection,
    request: &RestoreRequest,
) -> Result<Location, BackupError> {
    connection.while_open(protector.await_no_claim()).await?;
    connection.reply(&Begun).await?;
    let mut session = Session::begin(protector).await?;
    session.observe_process().await?;
    if session.layout().storage == Storage::Memory {
        return Err(BackupError::InMemory);
    }
    if request.manifest.has_secrets() && !protector.site.carries_secrets {
        return Err(BackupError::SecretsForbidden);
    }
    if is_foreign(protector, request) && !is_empty(&mut session).await {
        return Err(BackupError::Foreign {
            cluster: request.manifest.cluster.clone(),
            node: request.manifest.node.clone(),
        });
    }
    let target = Target {
        location: session.known_location()?,
        key: protector.secrets.key(),
    };
    protector
        .update_record(|it| it.is_unfinished = true)
        .await?;
    connection.reply(&target).await?;
    Ok(target.location)
}

/// Whether the archive is of another cluster, or of a node that this one cannot be replacing.
fn is_foreign(protector: &Protector, request: &RestoreRequest) -> bool {
    let manifest = &request.manifest;
    let mut peers = protector.site.link.peers().into_iter();
    manifest.cluster != request.cluster || peers.any(|peer| peer.name == manifest.node)
}

async fn is_empty(session: &mut Session<'_>) -> bool {
    let Ok(live) = session.count(Sampling::Once).await else {
        return false;
    };
    let mut models = filled_models(&live).into_iter();
    models.all(|model| ACCOUNT_MODELS.contains(&model.as_str()))
}

async fn check(
    protector: &Protector,
    connection: &mut Connection,
    request: RestoreRequest,
) -> Result<(), BackupError> {
    connection.expect::<Written>().await?;
    protector.empty_store.invalidate();
    *protector.backups.last_trial.locked() = None;
    let policy = DataPolicy {
        restore_copy: Some(request.manifest.copy()),
        ..request.policy
    };
    let checked = async {
        let mut session = Session::begin(protector).await?;
        check_restore(&mut session, policy).await
    };
    connection.while_open(Box::pin(checked)).await?
}

/// Deletes what the command has unpacked, unless an earlier restore of the same archive is unfinished.
async fn discard(protector: &Protector, location: Location, copy: CopyId) {
    let helper = &protector.site.helper;
    let job = match State::load(helper).await {
        Ok(state) if !state.records.needs(&copy) => FileJob::Delete(copy),
        _ => FileJob::RemoveScratch,
    };
    if let Err(why) = helper.run::<()>(Job::Files(location, job)).await {
        tracing::warn!(%why, "cannot delete an unpacked archive");
    }
}

impl Session<'_> {
    /// Runs a trial on an unpacked archive. A binary that reads less than the archive's own binary did
    /// has failed.
    pub(in crate::protection) async fn try_archive(
        &self,
        task: &DataTask,
        trial: &Trial,
        copy: &CopyId,
    ) -> Result<TrialOutcome, DataError> {
        let last_trial = &self.protector.backups.last_trial;
        // The comparison after the start needs a trial that runs after its count, to recognize expiry.
        if !self.is_comparison
            && let Some((_, outcome)) = last_trial.locked().as_ref().filter(|(it, _)| it == trial)
        {
            return Ok(outcome.clone());
        }
        let attachment: Attachment = self.file_job(FileJob::ReadAttachment(copy.clone())).await?;
        let has_login = self.site.adapter.as_aegis()?.has_login();
        let mut outcome = self.run_trial(task, trial, None).await?;
        for step in &mut outcome.steps {
            let Ok(reading) = step else { continue };
            let lacks_login = reading.has_records(USERS.name) && !has_login;
            if let Some(run) = &mut reading.run {
                run.refuses_login |= lacks_login;
            }
            let unread = attachment.manifest.unread_by(reading);
            if !unread.is_empty() {
                let unread = Vec::from_iter(unread.iter().map(ToString::to_string)).join("; ");
                *step = Err(format!("cannot read all of the archive ({unread})"));
            }
        }
        if outcome.steps.iter().all(Result::is_ok) {
            *last_trial.locked() = Some((trial.clone(), outcome.clone()));
        }
        Ok(outcome)
    }

    /// Implements `DataHost::import_archive`.
    pub(in crate::protection) async fn import_attachment(
        &self,
        copy: &CopyId,
    ) -> Result<(), DataError> {
        let attachment: Attachment = self.file_job(FileJob::ReadAttachment(copy.clone())).await?;
        let memory: Memory = run_blocking(move || attachment.memory.decrypt()).await?;
        let aegis = self.site.adapter.as_aegis()?;
        aegis.overwrite_secrets(&memory.secrets).await?;
        if !memory.shield.is_default() {
            aegis.import_shield(memory.shield, unix_ms()).await?;
        }
        Ok(())
    }
}
