//! Reads the restrictions that a process manager has put on the live database, and repeats them in a trial's
//! sandbox. A binary that would fail under them, for example by writing to a directory that the systemd unit
//! makes read-only, then fails the trial too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use aegis_updates_host_managers::{read_start, systemd};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Owner, files, proc, run_tool, tool_command};
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};

use super::run_mount;

/// The restrictions of one database process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Confinement {
    /// The database's read-only mount points.
    read_only: BTreeSet<PathBuf>,
    /// The database's other mount points. The set is empty if no mount is read-only, because the trial
    /// then has no mounts to restrict.
    writable: BTreeSet<PathBuf>,
    no_new_privileges: bool,
    /// The credentials that systemd gives the database (`LoadCredential=`). Each key is the path at
    /// which the database reads a credential, and its value is the source file that systemd copies
    /// there.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    credentials: BTreeMap<PathBuf, PathBuf>,
}

impl Confinement {
    /// Reads the restrictions of a running process.
    pub(crate) fn of(pid: u32) -> Self {
        let mut confinement = Self {
            no_new_privileges: proc::has_no_new_privileges(pid),
            credentials: systemd::credential_sources(pid),
            ..Self::default()
        };
        let process = procfs::process::Process::new(pid.cast_signed());
        let mounts = process.and_then(|process| process.mountinfo());
        for mount in mounts.into_iter().flatten() {
            let path = mount.mount_point;
            if path.starts_with("/proc") || path.starts_with("/sys") || path.starts_with("/dev") {
                continue;
            }
            // A later mount hides an earlier one at the same place.
            confinement.read_only.remove(&path);
            confinement.writable.remove(&path);
            if mount.mount_options.contains_key("ro") {
                confinement.read_only.insert(path);
            } else {
                confinement.writable.insert(path);
            }
        }
        if confinement.read_only.is_empty() {
            confinement.writable.clear();
        }
        confinement
    }

    pub(super) fn has_read_only_mounts(&self) -> bool {
        !self.read_only.is_empty()
    }

    /// Keeps this process and its children from gaining privileges, if the live database cannot gain any.
    pub(super) fn restrict_privileges(&self) -> Result<(), DataError> {
        if !self.no_new_privileges {
            return Ok(());
        }
        rustix::thread::set_no_new_privs(true)
            .map_err(|errno| DataError::unavailable(format!("cannot drop privileges: {errno}")))
    }

    /// Mounts a tmpfs over systemd's credentials directory, and writes the unit's credentials to their
    /// usual paths in it, as the unit's next start would. The source files are preferred to the live
    /// database's own copies, which are gone while it is stopped, and outdated if a source has changed
    /// since its start.
    pub(super) async fn load_credentials(&self, owner: Option<&Owner>) -> Result<(), DataError> {
        const BYTES_MAX: u64 = 1 << 20;
        let Some(directory) = self.credentials.keys().next().map(|it| files::parent(it)) else {
            return Ok(());
        };
        // Start with the live database's copies, and prefer the source file wherever one is known. An
        // encrypted credential has only the live copy, because only systemd can decrypt its source.
        let live = fs::read_dir(directory).into_iter().flatten().flatten();
        let mut sources = BTreeMap::from_iter(live.map(|it| (it.path(), it.path())));
        sources.extend(self.credentials.clone());
        // Read them now, because the tmpfs will hide the live copies.
        let mut contents = Vec::new();
        for (path, source) in sources {
            if let Some(content) = read_start(&source, BYTES_MAX) {
                contents.push((path, content));
            }
        }
        let root = Path::new(systemd::CREDENTIALS_DIRECTORY);
        run_mount(&["-t", "tmpfs", "-o", "mode=755", "tmpfs"], root).await?;
        files::create_public_dirs(directory).map_err(io_context("create", directory))?;
        for (path, content) in contents {
            let created = fs::write(&path, content)
                .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o400)))
                .and_then(|()| chown(&path, owner.map(|it| it.user), None));
            created.map_err(io_context("write", &path))?;
        }
        Ok(())
    }

    /// Makes the directories that are read-only for the live database read-only in the sandbox too. A
    /// mount point that exists only in the database's own mount namespace is skipped, and a mount that
    /// fails is ignored.
    pub(super) async fn restrict_mounts(&self) {
        // Bind each directory onto itself, so that it becomes a mount point with flags of its own. A writable
        // `/var/lib/db` then stays writable below a read-only `/var`. `/`, the only path without a parent, is
        // a mount point already.
        let all = self.read_only.union(&self.writable);
        for path in all.filter(|path| path.parent().is_some() && path.is_dir()) {
            let _ = run_tool(tool_command("mount").arg("--rbind").args([path, path])).await;
        }
        for path in self.read_only.iter().filter(|path| path.is_dir()) {
            let _ = run_mount(&["-o", "remount,bind,ro"], path).await;
        }
    }
}
