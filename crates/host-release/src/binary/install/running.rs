//! Copies the binary that a process runs to the node's own install path.

use std::fs::File;
use std::io;
use std::path::Path;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, proc, run_blocking};
use rustix::fs::StatVfsMountFlags;

use super::attributes;

/// Copies the binary that process `pid` runs, with its owner and mode. An existing `install_path`
/// is kept, because it may hold a later release.
pub async fn copy_running_binary(pid: u32, install_path: &Path) -> anyhow::Result<()> {
    if install_path.exists() {
        return Ok(());
    }
    let path = install_path.to_owned();
    Ok(run_blocking(move || install_running_binary(pid, &path)).await?)
}

/// Atomically replaces `path` with the binary that process `pid` runs. Blocking.
pub fn install_running_binary(pid: u32, path: &Path) -> Result<(), files::Error> {
    proc::open_executable(pid)
        .and_then(|running| install_copy(running, pid, path))
        .map_err(io_context("copy the running binary to", path))
}

/// Atomically replaces `path` with a copy of `source`, a file in the mounts of process `pid`. Blocking.
pub(crate) fn install_copy(mut source: File, pid: u32, path: &Path) -> io::Result<()> {
    let temporary = files::sibling_path(path, ".", ".copying");
    let mut copy = || {
        files::create_public_dirs(files::parent(path))?;
        let is_privileged = attributes::is_privileged(&source, path).map_err(io::Error::other)?;
        if is_privileged && !is_trusted_mount(pid, &source)? {
            return Err(io::Error::other(UntrustedPrivileges));
        }
        let mut file = files::create_exclusive(&temporary, 0o600)?;
        io::copy(&mut source, &mut file)?;
        attributes::preserve(&source, &file, path).map_err(io::Error::other)?;
        // This also makes the new directories durable.
        rustix::fs::syncfs(&file)?;
        files::rename_durably(&temporary, path).map_err(|error| error.source)
    };
    copy().inspect_err(|_| drop(std::fs::remove_file(&temporary)))
}

#[derive(Debug, thiserror::Error)]
#[error("it has set-ID bits or capabilities that its own mount does not grant; remove them")]
struct UntrustedPrivileges;

/// Any user can create a set-UID root file on a mount of their own, where it has no effect.
fn is_trusted_mount(pid: u32, executable: &File) -> io::Result<bool> {
    let namespace = |pid| std::fs::read_link(format!("/proc/{pid}/ns/user")).ok();
    let flags = rustix::fs::fstatvfs(executable)?.f_flag;
    Ok(namespace(pid) == namespace(std::process::id())
        && !flags.contains(StatVfsMountFlags::NOSUID))
}
