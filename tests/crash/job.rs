//! Runs the file operations of an update or rollback on one host, without a cluster. They follow
//! the executor's order and make its checks, so tests can interrupt them anywhere and run them
//! again.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::plans::origins::Origins;
use aegis_updates_host::binary::probe::Probe;
use aegis_updates_host::binary::{
    Client, Limits, Reach, Running, apply_binary, backup_current_binary, download_binary,
    installed_durably, kept_durably, prepare, prepared, stage_binary, verify_sha256,
};
use aegis_updates_host::ledger_file::LedgerFile;
use aegis_updates_host::lock::ExecutorLock;
use rustix::fs::{XattrFlags, getxattr, setxattr};

/// The probe process of a killed run may hold the lock briefly.
const LOCK_PATIENCE: Duration = Duration::from_secs(20);
const ATTRIBUTE: &str = "user.origin";
const MODE: u32 = 0o750;

/// What is done to the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    Update,
    RollBack,
}

/// The directories of one host, under a common root.
#[derive(Debug, Clone)]
pub struct Job {
    root: PathBuf,
}

/// The properties of the installed file that must not change by accident.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Look {
    digest: Digest,
    mode: u32,
    owner: (u32, u32),
    attribute: Option<Vec<u8>>,
}

impl Job {
    /// Opens a host whose directories already exist.
    pub fn at(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    /// Creates a host with the old release installed and the new one in its `origin` directory.
    pub fn lay(root: &Path) -> Self {
        let job = Self::at(root);
        for name in [
            "artifacts",
            "backups",
            "ledger",
            "supervisor",
            "host",
            "origin",
        ] {
            fs::create_dir_all(job.dir(name)).unwrap();
        }
        fs::write(job.install_path(), release("old")).unwrap();
        fs::set_permissions(job.install_path(), Permissions::from_mode(MODE)).unwrap();
        // Not every file system supports extended attributes. The attribute is then compared as
        // absent.
        let _ = setxattr(job.install_path(), ATTRIBUTE, b"ops", XattrFlags::empty());
        fs::write(job.dir("origin").join("release"), release("new")).unwrap();
        job
    }

    pub fn install_path(&self) -> PathBuf {
        self.dir("host").join("database")
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns `"old"` or `"new"` if the installed file is exactly that release with its original
    /// metadata, and an I9 violation otherwise.
    pub fn look(&self, laid: &Laid) -> Result<&'static str, String> {
        let found = look_at(&self.install_path());
        let expected = |digest| Look {
            digest,
            ..laid.0.clone()
        };
        if found == expected(old()) {
            Ok("old")
        } else if found == expected(new()) {
            Ok("new")
        } else {
            Err(format!(
                "I9: neither old nor new: {found:?}, laid {:?}",
                laid.0
            ))
        }
    }

    /// Checks that no temporary file remains beside the install path.
    pub fn is_tidy(&self) -> Result<(), String> {
        let beside: Vec<_> = fs::read_dir(self.dir("host"))
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        match beside.as_slice() {
            [only] if only == "database" => Ok(()),
            _ => Err(format!("left beside the install path: {beside:?}")),
        }
    }

    pub async fn run(&self, act: Act, url: &str) -> Result<(), String> {
        let path = self.dir("ledger").join("executor.lock");
        let lock = ExecutorLock::take_or_end(&path, LOCK_PATIENCE)
            .await
            .map_err(said)?;
        self.note()?;
        match act {
            Act::Update => self.update(&lock, url).await?,
            Act::RollBack => self.roll_back().await?,
        }
        self.note()
    }

    /// Writes the ledger, as the daemon does before and after its actions.
    fn note(&self) -> Result<(), String> {
        let file = LedgerFile::new(&self.dir("ledger"), &self.dir("supervisor"));
        let mut ledger = file.load(&"n1".parse().unwrap()).map_err(said)?;
        // Save twice: a daemon's first write replaces the files, and later ones overwrite them in
        // place.
        file.save(&ledger).map_err(said)?;
        ledger.sequence += 1;
        file.save(&ledger).map_err(said)
    }

    async fn update(&self, lock: &ExecutorLock, url: &str) -> Result<(), String> {
        let origins = Origins::parse(["file://", "http://"]).unwrap();
        let client =
            Client::new(origins, &Reach::default(), Duration::from_secs(10)).map_err(said)?;
        let artifacts = self.dir("artifacts");
        let limits = Limits::default();
        let fetched = download_binary(&client, url, &artifacts, &new(), &limits)
            .await
            .map_err(said)?;
        let staged = stage_binary(&fetched.path, &new()).await.map_err(said)?;
        let probe = Probe::new(Vec::new());
        probe.run(&staged.path, Some(lock)).await.map_err(said)?;
        if !kept_durably(&self.dir("backups"), &old(), &Arc::default())
            .await
            .map_err(said)?
        {
            let running = Running::Path(self.install_path());
            backup_current_binary(running, &self.dir("backups"))
                .await
                .map_err(said)?;
        }
        self.swap(&staged.path, &new()).await
    }

    async fn roll_back(&self) -> Result<(), String> {
        let kept = self.dir("backups").join(old().to_string());
        verify_sha256(&kept, &old()).await.map_err(said)?;
        self.swap(&kept, &old()).await
    }

    async fn swap(&self, source: &Path, digest: &Digest) -> Result<(), String> {
        let path = self.install_path();
        if installed_durably(&path, digest).await.map_err(said)? {
            return Ok(());
        }
        let ready = match prepared(&path, digest).await.map_err(said)? {
            Some(ready) => ready,
            None => prepare(source, &path, digest).await.map_err(said)?,
        };
        apply_binary(&ready).await.map(drop).map_err(said)
    }
}

/// The state of the installed file when the host was created.
pub struct Laid(Look);

impl Laid {
    pub fn of(job: &Job) -> Self {
        Self(look_at(&job.install_path()))
    }
}

fn look_at(path: &Path) -> Look {
    let metadata = fs::symlink_metadata(path).unwrap();
    let mut value = [0; 16];
    let attribute = getxattr(path, ATTRIBUTE, &mut value).ok();
    Look {
        digest: Digest::of(&fs::read(path).unwrap()),
        mode: metadata.mode(),
        owner: (metadata.uid(), metadata.gid()),
        attribute: attribute.map(|length| value[..length].to_vec()),
    }
}

/// Returns an executable that exits successfully and has a different digest for each `name`.
pub fn release(name: &str) -> Vec<u8> {
    let mut bytes = fs::read("/bin/true").unwrap();
    bytes.extend_from_slice(name.as_bytes());
    bytes
}

pub fn old() -> Digest {
    Digest::of(&release("old"))
}

pub fn new() -> Digest {
    Digest::of(&release("new"))
}

fn said(error: impl std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
