//! The private Linux namespaces for a *trial*, in which database binaries run on a scratch copy of
//! the data while the live database is left alone.
//!
//! The scratch copy is mounted over the real data directory, and the network has only a loopback
//! device. A binary therefore runs with its real arguments, and cannot reach peers, clients or live
//! data. If the root helper that runs the trial dies, the private PID namespace makes the kernel kill
//! the binary too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::{CopyStore, SCRATCH};
use aegis_updates_host_managers::{read_start, systemd};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Owner, as_user, files, proc, run_ip, run_tool, tool_command};
use aegis_updates_model::data::error::DataError;
use procfs::{Current as _, Meminfo};
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

/// Where the sandbox mounts a private tmpfs for the trial's binaries and logs. A trial must not run a
/// binary from its install path, or the daemon could mistake that process for the live database.
pub(crate) const PRIVATE_TMPFS: &str = "/dev/shm";

/// The data directory of a trial that needs no data. It exists only in the sandbox.
pub(crate) const EMPTY_DATA_DIR: &str = "/dev/shm/aegis-updates-empty";

/// The restrictions that a process manager has put on the database. A trial repeats them, so that a
/// binary that would fail under them also fails the trial.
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
            match mount.mount_options.contains_key("ro") {
                true => confinement.read_only.insert(path),
                false => confinement.writable.insert(path),
            };
        }
        if confinement.read_only.is_empty() {
            confinement.writable.clear();
        }
        confinement
    }

    /// Mounts a tmpfs over systemd's credentials directory, and writes the unit's credentials to their
    /// usual paths in it, as the unit's next start would. The source files are preferred to the live
    /// database's own copies, which are gone while it is stopped, and outdated if a source has changed
    /// since its start.
    async fn load_credentials(&self, owner: Option<&Owner>) -> Result<(), DataError> {
        const BYTES_MAX: u64 = 1 << 20;
        let Some(directory) = self.credentials.keys().next().map(|it| files::parent(it)) else {
            return Ok(());
        };
        // Start with the live database's copies, and prefer the source file wherever one is known. An
        // encrypted credential has only the live copy, because only systemd can decrypt its source.
        let live = fs::read_dir(directory).into_iter().flatten().flatten();
        let mut sources = BTreeMap::from_iter(live.map(|it| (it.path(), it.path())));
        sources.extend(self.credentials.clone());
        let read =
            |(path, source): (PathBuf, PathBuf)| Some((path, read_start(&source, BYTES_MAX)?));
        let contents = Vec::from_iter(sources.into_iter().filter_map(read));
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
    /// mount point that exists only in the database's own mount namespace is skipped.
    async fn restrict_mounts(&self) {
        // Bind each directory onto itself, so that it becomes a mount point with flags of its own.
        let all = self.read_only.union(&self.writable);
        for path in all.filter(|path| path.parent().is_some() && path.is_dir()) {
            let _ = run_tool(tool_command("mount").arg("--rbind").args([path, path])).await;
        }
        for path in self.read_only.iter().filter(|path| path.is_dir()) {
            let _ = run_mount(&["-o", "remount,bind,ro"], path).await;
        }
    }
}

/// Checks that this host allows the namespaces and mounts that a trial needs.
pub async fn probe() -> Result<(), DataError> {
    let script = "ip link set lo up && mount -t tmpfs tmpfs /dev/shm";
    run_tool(unshare().args(["sh", "-c", script])).await
}

/// Builds the `unshare` command that creates the private namespaces.
pub(crate) fn unshare() -> Command {
    let mut command = tool_command("unshare");
    if !geteuid().is_root() {
        // Without root, only a user namespace grants the right to create the others.
        command.arg("--map-root-user");
    }
    command.args(["--mount", "--net", "--ipc", "--pid"]);
    command.args(["--fork", "--kill-child"]);
    command
}

/// Sets up the sandbox: the network, the mounts and the restrictions in `confinement`. Runs inside the
/// namespaces. `owner` is the database's user.
pub(crate) async fn isolate(
    data_dir: &Path,
    owner: Option<&Owner>,
    confinement: &Confinement,
) -> Result<(), DataError> {
    run_ip("link set lo up").await?;
    // Makes every address local, so the database can bind the one in its arguments.
    run_ip("route add local 0.0.0.0/0 dev lo").await?;
    // The next four settings are best effort, because the host may lack IPv6, or /proc may be
    // read-only.
    let _ = run_ip("-6 route add local ::/0 dev lo").await;
    let _ = fs::write("/proc/sys/net/ipv6/ip_nonlocal_bind", "1");
    let _ = fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
    // If memory runs out, the kernel kills the trial before the live database.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");

    confinement.restrict_mounts().await;
    confinement.load_credentials(owner).await?;
    let is_empty = data_dir == Path::new(EMPTY_DATA_DIR);
    if !is_empty {
        let mounted = mount_scratch(data_dir, owner).await?;
        if !confinement.read_only.is_empty() {
            // `restrict_mounts` may have made the scratch copy's directory read-only, and the new mount
            // inherits that flag.
            run_mount(&["-o", "remount,bind,rw"], &mounted).await?;
        }
    }
    run_mount(&["-t", "tmpfs", "tmpfs"], Path::new(PRIVATE_TMPFS)).await?;
    if is_empty {
        as_user(owner, || fs::create_dir(data_dir)).map_err(io_context("create", data_dir))?;
    }
    if confinement.no_new_privileges {
        let set = rustix::thread::set_no_new_privs(true);
        set.map_err(|errno| DataError::unavailable(format!("cannot drop privileges: {errno}")))?;
    }
    Ok(())
}

async fn run_mount(options: &[&str], target: &Path) -> Result<(), DataError> {
    run_tool(tool_command("mount").args(options).arg(target)).await
}

/// Mounts the scratch copy over the data directory, and returns the mount point.
async fn mount_scratch(data_dir: &Path, owner: Option<&Owner>) -> Result<PathBuf, DataError> {
    let resolved = fs::canonicalize(data_dir).map_err(io_context("resolve", data_dir))?;
    let store = CopyStore::open(&resolved)?;
    // systemd keeps the data of a `DynamicUser=` service below a directory that only root may enter,
    // and mounts a tmpfs over that directory for the service. Do the same for the topmost ancestor that
    // the database's user cannot enter, or the binary could not reach its data.
    let is_closed = |path: &&Path| as_user(owner, || fs::metadata(path.join("."))).is_err();
    if let Some(closed) = resolved.ancestors().skip(1).filter(is_closed).last() {
        run_mount(&["-t", "tmpfs", "-o", "mode=755", "tmpfs"], closed).await?;
        files::create_public_dirs(&resolved).map_err(io_context("create", &resolved))?;
    }
    // `store` is the directory that holds the copies of the data, including the scratch copy. Run `mount`
    // inside that already opened directory and give it a relative path, so that nobody can redirect the
    // mount by renaming the store.
    let mut mount = tool_command("mount");
    mount.current_dir(store.root()?);
    mount.args(["--no-canonicalize", "--bind", SCRATCH]);
    run_tool(mount.arg(&resolved)).await?;
    Ok(resolved)
}

/// Returns the memory that a trial can use, within the limits of this process's control groups.
pub(crate) fn available_memory() -> Option<u64> {
    let group = proc::control_group(std::process::id()).unwrap_or_default();
    let root = Path::new("/sys/fs/cgroup");
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let free_in_groups = groups.filter_map(|group| free_in_group(&root.join(group)));
    let free_on_host = Meminfo::current().ok().and_then(|it| it.mem_available);
    free_in_groups.chain(free_on_host).min()
}

/// Returns what a control group with a memory limit has left. Cached files do not count as used.
fn free_in_group(group: &Path) -> Option<u64> {
    let read = |name| fs::read_to_string(group.join(name)).ok();
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let limit = number(&read("memory.max")?)?;
    let used = number(&read("memory.current")?)?;
    let stat = read("memory.stat")?;
    let cached = stat.lines().filter_map(|line| {
        let (name, bytes) = line.split_once(' ')?;
        number(bytes).filter(|_| name == "active_file" || name == "inactive_file")
    });
    Some(limit.saturating_sub(used.saturating_sub(cached.sum())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_group_limit_counts_cached_files_as_free() {
        let group = tempfile::tempdir().unwrap();
        let write = |name, text| fs::write(group.path().join(name), text).unwrap();
        write("memory.current", "900\n");
        write(
            "memory.stat",
            "anon 600\ninactive_file 200\nactive_file 100\n",
        );
        write("memory.max", "max\n");
        assert_eq!(free_in_group(group.path()), None);
        write("memory.max", "1000\n");
        assert_eq!(free_in_group(group.path()), Some(400));
    }

    #[test]
    fn available_memory_is_in_bytes() {
        assert!(available_memory() > Some(64 << 20));
    }
}
