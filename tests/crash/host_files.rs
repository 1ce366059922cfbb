//! Runs the file operations of an update or rollback on one host, without a cluster. They have the
//! same order and checks as in the daemon, so tests can interrupt them anywhere and run them again.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host::LedgerFile;
use aegis_updates_host_os::ExecutorLock;
use aegis_updates_host_release::{
    BinaryProbe, Client, FetchConfig, Limits, Running, apply_binary, backup_current_binary,
    download_binary, find_prepared, has_durable_backup, is_durably_installed, prepare,
    stage_binary, verify_sha256,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::Origins;
use rustix::fs::{XattrFlags, getxattr, setxattr};

/// How long to wait for the host's lock. A trial run of the new binary (the probe) may hold it
/// briefly after its parent was killed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// An extended attribute of the installed file, which an update must preserve like its mode.
const ATTRIBUTE: &str = "user.origin";
const MODE: u32 = 0o750;

/// The operation to run on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Update,
    RollBack,
}

/// The directories of one host, under a common root.
#[derive(Debug, Clone)]
pub struct HostFiles {
    root: PathBuf,
}

/// The properties of the installed file that must not change by accident.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FileState {
    digest: Digest,
    mode: u32,
    owner: (u32, u32),
    attribute: Option<Vec<u8>>,
}

impl HostFiles {
    /// Opens a host whose directories already exist.
    pub fn open(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    /// Creates a host with the old release installed and the new one in its `origin` directory.
    pub fn create(root: &Path) -> Self {
        let files = Self::open(root);
        for name in [
            "artifacts",
            "backups",
            "ledger",
            "supervisor",
            "host",
            "origin",
        ] {
            fs::create_dir_all(files.dir(name)).unwrap();
        }
        fs::write(files.install_path(), release("old")).unwrap();
        fs::set_permissions(files.install_path(), Permissions::from_mode(MODE)).unwrap();
        // Not every file system supports extended attributes. The attribute is then compared as
        // absent.
        let _ = setxattr(files.install_path(), ATTRIBUTE, b"ops", XattrFlags::empty());
        fs::write(files.dir("origin").join("release"), release("new")).unwrap();
        files
    }

    pub fn install_path(&self) -> PathBuf {
        self.dir("host").join("database")
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Returns `"old"` or `"new"` if the installed file is exactly that release with its original
    /// metadata (invariant I9), and an error otherwise.
    pub fn check_installed(&self, baseline: &Baseline) -> Result<&'static str, String> {
        let actual = file_state(&self.install_path());
        let expected = |digest| FileState {
            digest,
            ..baseline.0.clone()
        };
        if actual == expected(old_digest()) {
            Ok("old")
        } else if actual == expected(new_digest()) {
            Ok("new")
        } else {
            Err(format!(
                "I9: the installed file is neither the old nor the new release: {actual:?}, originally {:?}",
                baseline.0
            ))
        }
    }

    /// Checks that no temporary file remains beside the install path.
    pub fn check_no_leftovers(&self) -> Result<(), String> {
        let entries: Vec<_> = fs::read_dir(self.dir("host"))
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        match entries.as_slice() {
            [only] if only == "database" => Ok(()),
            _ => Err(format!(
                "unexpected files beside the install path: {entries:?}"
            )),
        }
    }

    /// Runs the operation under the host's lock. An update downloads the new release from `url`.
    pub async fn run(&self, operation: Operation, url: &str) -> Result<(), String> {
        let path = self.dir("ledger").join("executor.lock");
        let lock = ExecutorLock::acquire_or_kill(&path, LOCK_TIMEOUT)
            .await
            .map_err(format_error)?;
        self.write_ledger()?;
        match operation {
            Operation::Update => self.update(&lock, url).await?,
            Operation::RollBack => self.roll_back().await?,
        }
        self.write_ledger()
    }

    /// Writes the ledger, as the daemon does before and after its actions.
    fn write_ledger(&self) -> Result<(), String> {
        let file = LedgerFile::new(&self.dir("ledger"), &self.dir("supervisor"));
        let mut ledger = file.load(&"n1".parse().unwrap()).map_err(format_error)?;
        // Save twice: a daemon's first write replaces the files, and later ones overwrite them in
        // place.
        file.save(&ledger).map_err(format_error)?;
        ledger.reports.sequence += 1;
        file.save(&ledger).map_err(format_error)
    }

    /// Downloads, verifies and trial-runs the new binary, backs up the old one, and installs the
    /// new one.
    async fn update(&self, lock: &ExecutorLock, url: &str) -> Result<(), String> {
        let origins = Origins::parse(["file://", "http://"]).unwrap();
        let client = Client::new(origins, &FetchConfig::default(), Duration::from_secs(10))
            .map_err(format_error)?;
        let artifacts = self.dir("artifacts");
        let limits = Limits::default();
        let fetched = download_binary(&client, url, &artifacts, &new_digest(), &limits)
            .await
            .map_err(format_error)?;
        let staged = stage_binary(&fetched.path, &new_digest())
            .await
            .map_err(format_error)?;
        let probe = BinaryProbe::new(Vec::new());
        probe
            .run(&staged.path, Some(lock))
            .await
            .map_err(format_error)?;
        if !has_durable_backup(&self.dir("backups"), &old_digest(), &Arc::default())
            .await
            .map_err(format_error)?
        {
            let running = Running::Path(self.install_path());
            backup_current_binary(running, &self.dir("backups"))
                .await
                .map_err(format_error)?;
        }
        self.swap(&staged.path, &new_digest()).await
    }

    async fn roll_back(&self) -> Result<(), String> {
        let backup = self.dir("backups").join(old_digest().to_string());
        verify_sha256(&backup, &old_digest())
            .await
            .map_err(format_error)?;
        self.swap(&backup, &old_digest()).await
    }

    /// Copies `source` next to the install path and renames it into place. Skips the steps that an
    /// interrupted run has completed.
    async fn swap(&self, source: &Path, digest: &Digest) -> Result<(), String> {
        let path = self.install_path();
        if is_durably_installed(&path, digest)
            .await
            .map_err(format_error)?
        {
            return Ok(());
        }
        let prepared_binary = match find_prepared(&path, digest).await.map_err(format_error)? {
            Some(prepared_binary) => prepared_binary,
            None => prepare(source, &path, digest).await.map_err(format_error)?,
        };
        apply_binary(&prepared_binary)
            .await
            .map(drop)
            .map_err(format_error)
    }
}

/// The state of the installed file when the host was created.
pub struct Baseline(FileState);

impl Baseline {
    pub fn capture(files: &HostFiles) -> Self {
        Self(file_state(&files.install_path()))
    }
}

fn file_state(path: &Path) -> FileState {
    let metadata = fs::symlink_metadata(path).unwrap();
    let mut value = [0; 16];
    let attribute = getxattr(path, ATTRIBUTE, &mut value).ok();
    FileState {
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

pub fn old_digest() -> Digest {
    Digest::of(&release("old"))
}

pub fn new_digest() -> Digest {
    Digest::of(&release("new"))
}

fn format_error(error: impl std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
