//! The daemon's steps of `node backup`. It makes a copy that the node's binary has read, hands it to the
//! command together with the secrets, and deletes it when the command has written its archive.

use std::future::pending;
use std::path::PathBuf;

use aegis_updates_host_database::aegis::{Aegis, Shield};
use aegis_updates_host_os::{step_span, unix_ms};
use aegis_updates_model::data::fence::LAST_RETRY;
use aegis_updates_model::data::{BackupError, CopyId, DataError, Reading};
use aegis_updates_node::claim::Claim;
use aegis_updates_node::data::host::{DataHost as _, Sampling};
use aegis_updates_node::data::procedure::backup::{BackupHost, Due, check_backup, copy_for_backup};
use tokio::time::{Duration, Instant, sleep, timeout_at};

use crate::archive::format::Memory;
use crate::archive::protocol::{Begun, Caveats, Connection, Snapshot, Written};
use crate::helper::Job;
use crate::helper::file_jobs::FileJob;
use crate::protection::Protector;
use crate::protection::session::Session;
use crate::protection::state::State;

/// What remains of the clients' wait for the replay of the peers' writes.
const REPLAY_MARGIN: Duration = Duration::from_secs(2);
/// How long a backup starts over if the database stalls, as a large one does during each periodic save.
const STALL_RETRY_MAX: Duration = Duration::from_mins(5);
const STALL_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(protector: &Protector, connection: &mut Connection) {
    let result = back_up(protector, connection).await;
    if let Err(why) = &result {
        tracing::warn!(%why, "a backup has failed");
    }
    clean_up(protector).await;
    let _ = connection.send(&result).await;
}

async fn back_up(protector: &Protector, connection: &mut Connection) -> Result<(), BackupError> {
    connection.while_open(protector.await_no_claim()).await?;
    connection.reply(&Begun).await?;
    protector
        .update_record(|it| it.is_unfinished = true)
        .await?;
    let mut first_stall = None;
    let snapshot = loop {
        let attempt = async {
            tokio::select! {
                snapshot = Box::pin(take_snapshot(protector)) => snapshot,
                why = protector.await_claim(Claim::Restart) => Err(why),
            }
        };
        match connection.while_open(attempt).await? {
            Err(BackupError::Interrupted) => {
                // The plan may need the disk space.
                delete_copy(protector).await?;
                connection.while_open(protector.await_no_claim()).await?;
            }
            Err(why) if is_stall(&why) => {
                if first_stall.get_or_insert_with(Instant::now).elapsed() > STALL_RETRY_MAX {
                    return Err(why);
                }
                tracing::info!(%why, "starting a backup over");
                delete_copy(protector).await?;
                sleep(STALL_PAUSE).await;
            }
            snapshot => break snapshot?,
        }
    };
    connection.reply(&snapshot).await?;
    // The command now reads only the copy, so a restart may run beside it.
    let Written = tokio::select! {
        biased;
        written = connection.expect() => written?,
        why = protector.await_claim(Claim::Rollback) => return Err(why),
    };
    tracing::info!("backed up the node");
    // An archive that is known to lack records must not silence the alert.
    if !snapshot.caveats.unsaved.is_empty() {
        return Ok(());
    }
    let began = Some(snapshot.began_unix_ms);
    Ok(protector
        .update_record(|it| it.last_unix_ms = began)
        .await?)
}

const fn is_stall(error: &BackupError) -> bool {
    let (BackupError::Vault(why) | BackupError::Failed(why) | BackupError::Uncounted { why, .. }) =
        error
    else {
        return false;
    };
    matches!(
        why,
        DataError::NoResponse { .. } | DataError::Unhealthy { .. }
    )
}

async fn take_snapshot(protector: &Protector) -> Result<Snapshot, BackupError> {
    let mut session = Session::begin(protector).await?;
    session.is_backup = true;
    let binary = check_backup(&mut session).await?;
    let process = session.state.running();
    let snapshot = async {
        let began_unix_ms = unix_ms();
        let aegis = protector.site.adapter.as_aegis()?;
        let (memory, transit_keys) = read_memory(aegis).await.map_err(BackupError::Vault)?;
        let proven = copy_for_backup(&mut session, &CopyId::of_backup(), binary).await?;
        Ok(Snapshot {
            location: session.known_location()?,
            began_unix_ms,
            binary,
            reading: proven.reading,
            memory,
            caveats: Caveats {
                lagging: proven.lagging,
                unsaved: proven.unsaved,
                renamed_tables: proven.renamed,
                have_clients_waited: proven.have_clients_waited,
                transit_keys,
            },
        })
    };
    // After an exit, the run monitor needs the session's lock to check the data and import the secrets.
    let exit = async {
        match process {
            Some(process) if process.wait_for_exit().await.is_ok() => {}
            _ => pending().await,
        }
    };
    tokio::select! {
        snapshot = snapshot => snapshot,
        () = exit => Err(BackupError::NotRunning),
    }
}

/// Reads what Aegis does not load from its files. Also returns the number of transit keys, which no route
/// exports.
async fn read_memory(aegis: &Aegis) -> Result<(Memory, u64), DataError> {
    // The operator may have corrected a refused login.
    aegis.retry_login();
    let status = aegis.vault_status().await?;
    if status.sealed {
        return Err(DataError::sealed());
    }
    let secrets = aegis.read_secrets(usize::MAX).await?;
    let shield = match aegis.read_shield().await {
        // This version has no shield.
        Err(DataError::NotCountable) => Shield::default(),
        shield => shield?,
    };
    Ok((Memory { secrets, shield }, status.transit_key_count))
}

/// Deletes a backup's copy and a partly unpacked archive, if a command may have left either.
pub(super) async fn clean_up(protector: &Protector) {
    if !protector.backups.is_unfinished() {
        return;
    }
    let deleted = async {
        delete_copy(protector).await?;
        protector.update_record(|it| it.is_unfinished = false).await
    };
    if let Err(why) = deleted.await {
        tracing::warn!(%why, "cannot delete the copy of a backup");
    }
}

/// Ends an attempt. It needs no session, because no restart uses this copy.
async fn delete_copy(protector: &Protector) -> Result<(), DataError> {
    protector.fence.await_backup_replay().await;
    let site = &protector.site;
    let state = State::load(&site.helper).await?;
    let Some(location) = site.location_of(state.last_launch()) else {
        return Ok(());
    };
    let job = FileJob::Delete(CopyId::of_backup());
    site.helper.run(Job::Files(location, job)).await
}

impl BackupHost for Session<'_> {
    async fn copy_live(&mut self, id: &CopyId, due: &Due) -> Result<Vec<PathBuf>, DataError> {
        let job = FileJob::CopyLive(id.clone(), due.clone());
        step_span("copy", self.file_job(job)).await
    }

    async fn copy_fenced(
        &mut self,
        id: &CopyId,
        due: &Due,
    ) -> Result<Option<(Vec<PathBuf>, Reading)>, DataError> {
        let protector = self.protector;
        let Some(fence) = protector.fence.prepare_for_backup(&mut self.state).await? else {
            return Ok(None);
        };
        tracing::info!(?due, "making clients wait for a backup");
        let deadline = Instant::now() + LAST_RETRY.as_duration() - REPLAY_MARGIN;
        let copy = async {
            fence.raise().await?;
            self.copy_live(id, due).await
        };
        let Ok(torn) = timeout_at(deadline, copy).await else {
            return Ok(None);
        };
        let torn = torn?;
        let counted = timeout_at(deadline, self.count(Sampling::Once)).await;
        drop(fence);
        protector.fence.await_backup_replay().await;
        let reading = match counted {
            Ok(reading) => reading?,
            Err(_) => self.count(Sampling::Once).await?,
        };
        Ok(Some((torn, reading)))
    }
}
