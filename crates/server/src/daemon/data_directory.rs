//! The layout of the daemon's data directory.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use aegis_updates_host_os::files;
use aegis_updates_host_os::files::io_context;

use super::identity;
use crate::config::Config;

/// The files that a new member overwrites.
const OVERWRITTEN: [&str; 7] = [
    "address.json",
    "balancers.json",
    "boot.json",
    "tls/ca.key",
    "tls/ca.pem",
    "tls/member.key",
    "tls/member.pem",
];

/// The paths of `node.data_dir` and its subdirectories.
#[derive(Debug, Clone)]
pub struct DataDirectory {
    pub data_dir: PathBuf,
    pub raft: PathBuf,
    /// The ledger, which is the host agent's durable record of its progress.
    pub ledger: PathBuf,
    /// Downloaded and uploaded releases.
    pub artifacts: PathBuf,
    /// Previous binaries, kept for rollbacks.
    pub backups: PathBuf,
    pub tls: PathBuf,
    /// The root of trust against which this host verifies releases.
    pub trust: PathBuf,
    /// The built-in supervisor's socket, state and list of binaries.
    pub supervisor: PathBuf,
}

impl DataDirectory {
    pub fn of(config: &Config) -> Self {
        let subdirectory = |name: &str| config.node.data_dir.join(name);
        Self {
            data_dir: config.node.data_dir.clone(),
            raft: subdirectory("raft"),
            ledger: subdirectory("ledger"),
            artifacts: subdirectory("artifacts"),
            backups: subdirectory("backups"),
            tls: subdirectory("tls"),
            trust: subdirectory("trust"),
            supervisor: subdirectory("supervisor"),
        }
    }

    /// Returns the path of the lock that the running daemon and its child processes hold.
    pub fn executor_lock(&self) -> PathBuf {
        self.ledger.join("executor.lock")
    }

    /// Returns the directory in which the checks against data loss keep their state and saved
    /// writes. It is created on first use.
    pub fn data_checks(&self) -> PathBuf {
        self.data_dir.join("data-checks")
    }

    /// Returns the path of the copy of `database.ca_file` that last worked.
    pub fn database_certificates(&self) -> PathBuf {
        self.data_dir.join("database-ca.pem")
    }

    /// Returns the path of the login of the first administrator, if a plan has added that user.
    pub fn first_administrator(&self) -> PathBuf {
        self.data_dir.join("first-administrator.credentials")
    }

    /// Returns the path of the record of logins that the database has refused.
    pub fn refused_logins(&self) -> PathBuf {
        self.data_dir.join("refused-logins.json")
    }

    /// Fails if the daemon has never used the directory, and would overwrite a file in it. Call
    /// this before `create`, which makes the directory count as used.
    pub(super) fn check_first_use(&self) -> Result<(), files::Error> {
        let was_created = self.ledger.is_dir() && self.artifacts.is_dir();
        if was_created || identity::path(&self.data_dir).exists() {
            return Ok(());
        }
        let paths = OVERWRITTEN.map(|name| self.data_dir.join(name));
        let Some(path) = paths.iter().find(|path| path.exists()) else {
            return Ok(());
        };
        let why = format!(
            "{} already exists, and would be overwritten. Move it, or set node.data_dir to a new subdirectory",
            path.display()
        );
        Err(io_context("use", &self.data_dir)(io::Error::other(why)))
    }

    /// Creates any missing directories, accessible only to the daemon's user.
    pub fn create(&self) -> Result<(), files::Error> {
        let Self {
            data_dir,
            raft,
            ledger,
            artifacts,
            backups,
            tls,
            trust,
            supervisor,
        } = self;
        let directories = [
            data_dir, raft, ledger, artifacts, backups, tls, trust, supervisor,
        ];
        for directory in directories {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
                .map_err(io_context("create the directory", directory))?;
        }
        Ok(())
    }
}
