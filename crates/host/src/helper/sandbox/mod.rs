//! The private Linux namespaces in which a trial runs.
//!
//! The scratch copy is mounted over the real data directory, and the network has only a loopback
//! device. A binary therefore runs with its real arguments, and cannot reach peers, clients or live
//! data. If the root helper that runs the trial dies, the private PID namespace makes the kernel kill
//! the binary too.

mod confinement;
mod memory;

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::{CopyStore, SCRATCH};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Owner, as_user, files, run_ip, run_tool, tool_command};
use aegis_updates_model::data::error::DataError;
use rustix::process::geteuid;
use tokio::process::Command;

pub(crate) use self::confinement::Confinement;
pub(crate) use self::memory::available_memory;

/// Where the sandbox mounts a private tmpfs for the trial's binaries and logs. A trial must not run a
/// binary from its install path, or the daemon could mistake that process for the live database.
pub(crate) const PRIVATE_TMPFS: &str = "/dev/shm";

/// The data directory of a trial that needs no data. It exists only in the sandbox.
pub(crate) const EMPTY_DATA_DIR: &str = "/dev/shm/aegis-updates-empty";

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
    let needs_no_data = data_dir == Path::new(EMPTY_DATA_DIR);
    if !needs_no_data {
        let mounted = mount_scratch(data_dir, owner).await?;
        if confinement.has_read_only_mounts() {
            // `restrict_mounts` may have made the scratch copy's directory read-only, and the new mount
            // inherits that flag.
            run_mount(&["-o", "remount,bind,rw"], &mounted).await?;
        }
    }
    run_mount(&["-t", "tmpfs", "tmpfs"], Path::new(PRIVATE_TMPFS)).await?;
    if needs_no_data {
        as_user(owner, || fs::create_dir(data_dir)).map_err(io_context("create", data_dir))?;
    }
    confinement.restrict_privileges()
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
    // Run `mount` inside the store's open directory and give it a relative path, so that renaming the store
    // cannot redirect the mount.
    let mut mount = tool_command("mount");
    mount.current_dir(store.root()?);
    mount.args(["--no-canonicalize", "--bind", SCRATCH]);
    run_tool(mount.arg(&resolved)).await?;
    Ok(resolved)
}
