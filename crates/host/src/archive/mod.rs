//! The work of `node backup` and `node restore` in the command's own process, which runs as the daemon's
//! user. The daemon makes and checks the copies (`protection::backups`), and the command converts between
//! a copy and an archive. The data and the private key therefore never pass through the daemon.
//!
//! `format` reads and writes an archive, `destination` is where one is written, and `protocol` has the
//! exchanges with the daemon.

pub(crate) mod destination;
pub(crate) mod format;
pub(crate) mod protocol;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use aegis_updates_host_database::aegis::VAULT_MODEL;
use aegis_updates_host_database::{CopyStore, DataDir, check_room};
use aegis_updates_host_os::{ThrottledWriter, files, json_file};
use aegis_updates_model::data::{BackupError, CopyId, DataError};
use aegis_updates_model::plans::data_policy::DataPolicy;
use jiff::Timestamp;
use tokio::sync::oneshot;

use self::destination::Destination;
use self::format::{Archive, Attachment, FORMAT, Listing, Manifest, Recipient};
use self::protocol::{
    Begun, Caveats, Connection, Request, RestoreRequest, Snapshot, Target, Written,
};
use crate::helper::file_jobs::ATTACHMENT_FILE;
use crate::helper::lock_copies;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot reach this host's daemon ({0}). Start it, and run this command as root")]
    NoDaemon(io::Error),
    #[error("the connection to the daemon has ended: {0}")]
    Disconnected(io::Error),
    #[error(transparent)]
    Refused(Box<BackupError>),
    #[error(
        "a recipient is not a valid public key of age; `age-keygen -y FILE` prints the one for a key file"
    )]
    InvalidRecipient,
    #[error("the recipients must be all post-quantum keys or all classic keys")]
    MixedRecipients,
    #[error("cannot encrypt to these recipients: {0}")]
    Recipients(#[from] age::EncryptError),
    #[error("{} is neither a file nor a directory; to write to standard output, pass -", .0.display())]
    NotAFile(PathBuf),
    #[error("{} is part of the data, so every later archive would contain this one; choose another directory", .0.display())]
    InDataDirectory(PathBuf),
    #[error("cannot write the archive: {0}")]
    Write(io::Error),
    #[error("{} must hold a private key of age without a passphrase, as `age-keygen` writes it", .0.display())]
    InvalidIdentity(PathBuf),
    #[error("the archive is not encrypted to this key")]
    WrongKey,
    #[error("this is not an archive of a node's backup")]
    NotAnArchive,
    #[error(
        "the archive has format {0}, and this build reads only {FORMAT}; upgrade aegis-updates"
    )]
    TooNew(u64),
    #[error("the archive is damaged or truncated ({0})")]
    Damaged(io::Error),
    #[error("the archive contains {}, which is not a plain file or directory of its data", .0.display())]
    ForbiddenEntry(PathBuf),
    /// A failure on this host, such as a full disk.
    #[error(transparent)]
    Host(#[from] DataError),
}

impl From<files::Error> for Error {
    fn from(error: files::Error) -> Self {
        Self::Host(error.into())
    }
}

impl From<age::DecryptError> for Error {
    fn from(error: age::DecryptError) -> Self {
        use age::DecryptError::{InvalidHeader, Io, NoMatchingKeys, UnknownFormat};
        match error {
            NoMatchingKeys => Self::WrongKey,
            InvalidHeader | UnknownFormat => Self::NotAnArchive,
            Io(error) => Self::Damaged(error),
            other => Self::Damaged(io::Error::other(other)),
        }
    }
}

/// A successful backup.
pub struct Backup {
    pub manifest: Manifest,
    /// `None` for standard output.
    pub file: Option<PathBuf>,
    pub caveats: Caveats,
    /// Why the daemon has not recorded the backup. The archive is good nevertheless.
    pub unrecorded: Option<Error>,
}

impl Connection {
    /// Asks for a backup, and waits until neither a plan nor another command uses the node.
    pub async fn begin_backup(&mut self) -> Result<(), Error> {
        self.request(&Request::BackUp).await?;
        self.response::<Begun>().await.map(drop)
    }

    /// Writes the archive of `node`, after `begin_backup`. If the future is dropped, it leaves no file.
    pub async fn back_up(
        mut self,
        destination: &Destination,
        recipients: &[Recipient],
        cluster: &str,
        node: &str,
    ) -> Result<Backup, Error> {
        let encryptor = format::encryptor(recipients)?;
        let (output, unfinished) = destination.open(node)?;
        let snapshot: Snapshot = self.response().await?;
        // The listing reaches the copy through the store's handle, which must stay open.
        let store = CopyStore::open(&snapshot.location.path)?;
        let copy = store.files_of(&CopyId::of_backup())?.directory;
        destination.check_outside(&snapshot.location.path, &copy)?;
        let data = Listing::of(&copy)?;
        let manifest = describe(&snapshot, &data, cluster, node);

        let described = manifest.clone();
        let memory = snapshot.memory;
        let is_file = unfinished.is_some();
        let write = move || {
            let _store = store;
            let written = if is_file {
                let throttled = ThrottledWriter::new(&output);
                format::write(throttled, encryptor, &described, &memory, &data)
                    .and_then(|()| output.sync_all())
            } else {
                format::write(&output, encryptor, &described, &memory, &data)
            };
            written.map_err(Error::Write)
        };
        self.run_unless_cancelled(write).await?;
        let file = destination.publish(unfinished, &manifest)?;
        Ok(Backup {
            manifest,
            file,
            caveats: snapshot.caveats,
            unrecorded: self.finish().await.err(),
        })
    }

    /// Like `begin_backup`, for the restore of `archive` on a node of `cluster`.
    pub async fn begin_restore(
        &mut self,
        archive: &Archive,
        cluster: &str,
        policy: DataPolicy,
    ) -> Result<(), Error> {
        let request = RestoreRequest {
            manifest: archive.manifest().clone(),
            cluster: cluster.to_owned(),
            policy,
        };
        self.request(&Request::Restore(Box::new(request))).await?;
        self.response::<Begun>().await.map(drop)
    }

    /// Unpacks the archive into the copy `Manifest::copy`, after `begin_restore`. Fails unless a restart
    /// can restore that copy, and then leaves none. Calls `announce` once the daemon has accepted the manifest.
    pub async fn unpack(mut self, archive: Archive, announce: impl FnOnce()) -> Result<(), Error> {
        let target: Target = self.response().await?;
        announce();
        self.run_unless_cancelled(move || unpack(archive, target))
            .await?;
        self.finish().await
    }

    async fn finish(&mut self) -> Result<(), Error> {
        // If the daemon has just ended the exchange, its response has the reason.
        let _ = self.request(&Written).await;
        self.response().await
    }

    /// Runs blocking work, unless the daemon ends the exchange first. The work has a thread of its own,
    /// because the runtime would wait for it at the command's exit.
    async fn run_unless_cancelled(
        &mut self,
        work: impl FnOnce() -> Result<(), Error> + Send + 'static,
    ) -> Result<(), Error> {
        let (sender, result) = oneshot::channel();
        std::thread::spawn(move || sender.send(work()));
        tokio::select! {
            biased;
            Err(why) = self.response::<()>() => Err(why),
            result = result => result.map_err(|panic| Error::Write(io::Error::other(panic)))?,
        }
    }
}

fn describe(snapshot: &Snapshot, data: &Listing, cluster: &str, node: &str) -> Manifest {
    let reading = &snapshot.reading;
    let counted = |model: &String| Some((model.clone(), reading.items(model)?.clone()));
    let mut manifest = Manifest {
        format: FORMAT,
        cluster: cluster.to_owned(),
        node: node.to_owned(),
        created: Timestamp::from_millisecond(snapshot.began_unix_ms.cast_signed())
            .unwrap_or_default(),
        version: reading.run.as_ref().and_then(|it| it.version.clone()),
        sha256: snapshot.binary,
        bytes: data.bytes,
        counts: reading.models.keys().filter_map(counted).collect(),
        unread_files: reading.unread_files.clone(),
    };
    let secrets = (
        VAULT_MODEL.to_owned(),
        snapshot.memory.secrets.0.len() as u64,
    );
    manifest
        .counts
        .insert(VAULT_MODEL.to_owned(), [secrets].into());
    manifest.unread_files.retain(|_, files| !files.is_empty());
    manifest
}

/// Blocking.
fn unpack(archive: Archive, Target { location, key }: Target) -> Result<(), Error> {
    let manifest = archive.manifest().clone();
    let _lock = lock_copies(&location.helper_dir)?;
    let data = DataDir::open(&location.path, location.owner.clone())?;
    let store = location.store(&data)?;
    // The copy, and the scratch copy of its trial.
    check_room(&data, &store, 0, manifest.bytes.saturating_mul(2))?;
    store.save_unpacked(&data, &manifest.copy(), |directory| {
        let memory = key.encrypt(&archive.unpack(directory)?)?;
        let bytes = manifest.bytes;
        json_file::write(
            &directory.join(ATTACHMENT_FILE),
            &Attachment { manifest, memory },
        )?;
        Ok(bytes)
    })
}
