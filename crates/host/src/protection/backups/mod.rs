//! The daemon's side of `node backup` and `node restore`. It serves one command at a time on a socket that
//! only its own user can reach, because the responses contain the database's secrets.
//!
//! `archive::protocol` describes the exchanges. A command's work ends as soon as its connection closes or a
//! plan needs the node, and its copy is then deleted. `create` and `restore` have each command's steps.

mod create;
mod restore;

use std::sync::Mutex;
use std::time::Duration;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{MutexExt as _, files, json_file, run_blocking};
use aegis_updates_model::data::trial::{Trial, TrialOutcome};
use aegis_updates_model::data::{BackupError, DataError};
use aegis_updates_node::claim::Claim;
use aegis_updates_node::host_machine::Ledger;
use serde::{Deserialize, Serialize};
use tokio::net::UnixListener;
use tokio::time::sleep;

use super::Protector;
use crate::archive::protocol::{self, Connection, Request};

const RECORD_FILE: &str = "backup.json";
const CLAIM_INTERVAL: Duration = Duration::from_millis(50);
/// Longer than any election.
const CONTACT_AGE_MAX: Duration = Duration::from_secs(30);
/// The pause after a failure of the socket, as on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// What the daemon keeps in memory for the two commands.
#[derive(Default)]
pub(crate) struct Backups {
    record: Mutex<Record>,
    /// The claim of the host's own work.
    work: Mutex<Claim>,
    /// The trial of the archive that `node restore` has just checked. A copy never changes, so the plan
    /// that restores it need not repeat the trial, least of all while clients wait.
    last_trial: Mutex<Option<(Trial, TrialOutcome)>>,
}

/// The content of `RECORD_FILE`.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Record {
    /// When the last successful backup began.
    last_unix_ms: Option<u64>,
    /// A command may have left its copy, or its hold on the clients.
    is_unfinished: bool,
}

impl Backups {
    pub(crate) fn note_work(&self, ledger: &Ledger) {
        *self.work.locked() = Claim::of_ledger(ledger);
    }

    fn is_unfinished(&self) -> bool {
        self.record.locked().is_unfinished
    }

    pub(super) fn last_unix_ms(&self) -> Option<u64> {
        self.record.locked().last_unix_ms
    }
}

impl Protector {
    fn claim(&self) -> Claim {
        let link = &self.site.link;
        let work = *self.backups.work.locked();
        // Without a quorum, the plan in this host's replica cannot proceed.
        if link.contact_age() > CONTACT_AGE_MAX {
            return work;
        }
        link.claim().max(work)
    }

    async fn await_no_claim(&self) {
        while self.claim() != Claim::None {
            sleep(CLAIM_INTERVAL).await;
        }
    }

    /// Waits until the node is claimed at least this urgently, and returns the error for a command that
    /// must give way.
    async fn await_claim(&self, least: Claim) -> BackupError {
        loop {
            match self.claim() {
                claim if claim < least => sleep(CLAIM_INTERVAL).await,
                Claim::Rollback => return BackupError::Cancelled,
                Claim::Restart | Claim::None => return BackupError::Interrupted,
            }
        }
    }

    async fn update_record(&self, change: impl FnOnce(&mut Record)) -> Result<(), DataError> {
        let mut record = *self.backups.record.locked();
        change(&mut record);
        let path = self.site.helper.directory.join(RECORD_FILE);
        run_blocking(move || json_file::write(&path, &record)).await?;
        *self.backups.record.locked() = record;
        Ok(())
    }
}

/// Serves the commands until the future is dropped.
pub(crate) async fn serve(protector: &Protector) {
    if protector.site.adapter.as_aegis().is_err() {
        return;
    }
    if let Err(why) = recover(protector).await {
        tracing::warn!(%why, "cannot clean up after an interrupted backup");
    }
    let mut last_error = None;
    loop {
        let Err(why) = listen(protector).await;
        if last_error.replace(why.clone()).as_ref() != Some(&why) {
            tracing::warn!(%why, "`node backup` and `node restore` are unavailable");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Reads the record, and cleans up if the previous daemon exited during a command.
async fn recover(protector: &Protector) -> Result<(), DataError> {
    let path = protector.site.helper.directory.join(RECORD_FILE);
    let record: Option<Record> = run_blocking(move || json_file::read(&path)).await?;
    let record = record.unwrap_or_default();
    *protector.backups.record.locked() = record;
    if record.is_unfinished {
        protector.fence.end_abandoned_hold().await?;
        create::clean_up(protector).await;
    }
    Ok(())
}

async fn listen(protector: &Protector) -> Result<std::convert::Infallible, DataError> {
    let helper = &protector.site.helper;
    let path = protocol::socket_path(&helper.directory);
    helper.create_directory()?;
    // An earlier daemon has left its socket.
    let _ = tokio::fs::remove_file(&path).await;
    let failed = |error| files::io_failure(io_context("listen on", &path)(error));
    let listener = UnixListener::bind(&path).map_err(failed)?;
    loop {
        let (stream, _) = listener.accept().await.map_err(failed)?;
        let own_user = rustix::process::geteuid().as_raw();
        if stream
            .peer_cred()
            .is_ok_and(|it| [0, own_user].contains(&it.uid()))
        {
            respond(protector, Connection::new(stream)).await;
        }
    }
}

async fn respond(protector: &Protector, mut connection: Connection) {
    match connection.receive().await {
        Ok(Request::BackUp) => Box::pin(create::run(protector, &mut connection)).await,
        Ok(Request::Restore(request)) => {
            Box::pin(restore::run(protector, &mut connection, *request)).await;
        }
        Err(error) => tracing::debug!(%error, "a backup command has sent no request"),
    }
}
