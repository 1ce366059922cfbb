//! The exchanges between `node backup` or `node restore` and the daemon, one JSON message per line.
//!
//! | Command | Daemon | Command | Daemon |
//! |---|---|---|---|
//! | `BackUp` | `Begun`, `Snapshot` | Writes the archive, `Written` | `()` once the copy is deleted |
//! | `Restore` | `Begun`, `Target` | Unpacks the archive, `Written` | `()` if a restart can restore it |
//!
//! The daemon sends each message as a `Result`, and an error ends the exchange at any point. Both sides
//! are the same binary, except between an upgrade of the package and the daemon's restart.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{BackupError, Reading};
use aegis_updates_model::plans::data_policy::DataPolicy;
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::Error;
use super::format::{Manifest, Memory};
use crate::helper::file_jobs::Location;
use crate::protection::secrets::encryption::ExportKey;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    BackUp,
    Restore(Box<RestoreRequest>),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RestoreRequest {
    pub manifest: Manifest,
    /// The cluster of the node that is restored.
    pub cluster: String,
    pub policy: DataPolicy,
}

/// Neither a plan nor another command is using the node any longer.
#[derive(Serialize, Deserialize)]
pub(crate) struct Begun;

/// The command has finished its part.
#[derive(Serialize, Deserialize)]
pub(crate) struct Written;

/// A node's data, which is ready to be written to an archive.
#[derive(Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The data directory, whose copy `CopyId::of_backup` has the files.
    pub location: Location,
    pub began_unix_ms: u64,
    pub binary: Digest,
    /// What `binary` has read from the copy.
    pub reading: Reading,
    pub memory: Memory,
    pub caveats: Caveats,
}

/// What an operator should know about a successful backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Caveats {
    /// The models that Aegis saves only periodically.
    pub lagging: BTreeSet<String>,
    /// The models that Aegis fails to save. The archive has what it last saved of them.
    pub unsaved: BTreeSet<String>,
    /// The tables that Aegis has saved under their earlier names.
    pub renamed_tables: BTreeSet<String>,
    pub have_clients_waited: bool,
    /// The number of the vault's transit keys, which cannot be exported.
    pub transit_keys: u64,
}

/// Where an archive is unpacked, and the key that encrypts its secrets there.
#[derive(Serialize, Deserialize)]
pub(crate) struct Target {
    pub location: Location,
    pub key: ExportKey,
}

/// One end of an exchange.
pub struct Connection {
    lines: Lines<BufReader<OwnedReadHalf>>,
    writer: OwnedWriteHalf,
}

/// `directory` is that of the daemon's data checks, which only its user can enter.
pub(crate) fn socket_path(directory: &Path) -> PathBuf {
    directory.join("backup.sock")
}

impl Connection {
    pub(crate) fn new(stream: UnixStream) -> Self {
        let (reader, writer) = stream.into_split();
        let lines = BufReader::new(reader).lines();
        Self { lines, writer }
    }

    /// Connects to the daemon whose data checks use `directory`.
    pub async fn open(directory: &Path) -> Result<Self, Error> {
        let stream = UnixStream::connect(socket_path(directory)).await;
        stream.map(Self::new).map_err(Error::NoDaemon)
    }

    pub(crate) async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.writer.write_all(&line).await
    }

    /// Cancel safe.
    pub(crate) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let line = self.lines.next_line().await?;
        let line = line.ok_or(io::ErrorKind::UnexpectedEof)?;
        // The parser's message could quote a secret.
        serde_json::from_str(&line).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    /// For the command: sends its next message.
    pub(super) async fn request(&mut self, message: &impl Serialize) -> Result<(), Error> {
        self.send(message).await.map_err(Error::Disconnected)
    }

    /// For the command: returns the daemon's next message. Cancel safe.
    pub(super) async fn response<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        let response: Result<T, BackupError> = self.receive().await.map_err(Error::Disconnected)?;
        response.map_err(|why| Error::Refused(Box::new(why)))
    }

    /// For the daemon: sends its next message.
    pub(crate) async fn reply(&mut self, message: &impl Serialize) -> Result<(), BackupError> {
        let sent = self.send(&Ok::<_, BackupError>(message)).await;
        sent.map_err(|_| BackupError::Abandoned)
    }

    /// For the daemon: continues the command, in case the operator has suspended it.
    pub(crate) fn resume_command(&self) -> io::Result<()> {
        let pid = self.writer.as_ref().peer_cred()?.pid();
        let pid = pid.and_then(Pid::from_raw).ok_or(io::ErrorKind::NotFound)?;
        Ok(kill_process(pid, Signal::CONT)?)
    }

    /// For the daemon: returns the command's next message.
    pub(crate) async fn expect<T: DeserializeOwned>(&mut self) -> Result<T, BackupError> {
        self.receive().await.map_err(|_| BackupError::Abandoned)
    }

    /// For the daemon: runs `work`, unless the command exits first. It has nothing to send meanwhile.
    pub(crate) async fn while_open<T>(
        &mut self,
        work: impl Future<Output = T>,
    ) -> Result<T, BackupError> {
        tokio::select! {
            biased;
            _ = self.lines.next_line() => Err(BackupError::Abandoned),
            result = work => Ok(result),
        }
    }
}
