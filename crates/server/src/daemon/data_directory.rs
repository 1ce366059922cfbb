//! Where a daemon's things lie in its data directory, and making those directories.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use aegis_updates_host::files;
use aegis_updates_host::files::at;

use crate::config::Config;

#[derive(Debug, Clone)]
pub struct DataDirectory {
    pub data_dir: PathBuf,
    pub raft: PathBuf,
    /// How far this host got with its work.
    pub ledger: PathBuf,
    pub artifacts: PathBuf,
    pub backups: PathBuf,
    pub tls: PathBuf,
    /// The root of trust by which this host judges releases.
    pub trust: PathBuf,
    /// The supervisor's: its socket, its records, its list of binaries.
    pub supervisor: PathBuf,
}

impl DataDirectory {
    pub fn of(config: &Config) -> Self {
        let within = |name: &str| config.node.data_dir.join(name);
        Self {
            data_dir: config.node.data_dir.clone(),
            raft: within("raft"),
            ledger: within("ledger"),
            artifacts: within("artifacts"),
            backups: within("backups"),
            tls: within("tls"),
            trust: within("trust"),
            supervisor: within("supervisor"),
        }
    }

    /// Held by the daemon that runs here, and by the processes that it started.
    pub fn executor_lock(&self) -> PathBuf {
        self.ledger.join("executor.lock")
    }

    /// State and stored writes of the data checks. Created on first use.
    pub fn data_checks(&self) -> PathBuf {
        self.data_dir.join("data-checks")
    }

    /// Makes what is missing, for this user alone.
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
        let all = [
            data_dir, raft, ledger, artifacts, backups, tls, trust, supervisor,
        ];
        for directory in all {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(directory)
                .map_err(at("create the directory", directory))?;
        }
        Ok(())
    }
}
