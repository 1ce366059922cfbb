//! Starts, awaits and stops one database binary inside a trial's sandbox.
//!
//! A release may be stored in the data directory, which the sandbox hides under the scratch copy. The
//! caller therefore calls `open_release` before it enters the sandbox, and `start` reaches the release
//! through that file descriptor, as `/proc/self/fd/N`.
//!
//! The `anyhow` errors here are the binary's failures. Each is a phrase that completes "the database …".

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_database::{Adapter, open_nonblocking};
use aegis_updates_host_os::{
    Install, Launch, Owner, guarded, run_tool, set_new_session, spawn_session, tool_command,
};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use anyhow::{Context as _, anyhow, bail, ensure};
use rustix::fs::Access;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Opens a binary, or the directory of a multi-file release. Another user may control the path, so
/// `guarded::pin` follows that user's links only as far as the user could, and a pipe does not block.
pub(super) fn open_release(path: &Path) -> io::Result<File> {
    let file = open_nonblocking(guarded::pin(path, Access::READ_OK)?)?;
    let kind = file.metadata()?.file_type();
    if !kind.is_file() && !kind.is_dir() {
        return Err(io::Error::other("it is not a regular file"));
    }
    Ok(file)
}

/// Places the `opened` release in `directory` and starts it, with its output in `directory/log`.
/// `name` is the release's original path, which error messages show.
pub(super) async fn start(
    name: &Path,
    opened: io::Result<File>,
    launch: &Launch,
    directory: &Path,
    install: &Install,
) -> Result<Child, DataError> {
    let start_error = |error: io::Error| {
        DataError::unavailable(format!("cannot start {}: {error}", name.display()))
    };
    let opened = opened.map_err(start_error)?;
    let release_source = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    let executable_mode = || Permissions::from_mode(0o755);
    let release = directory.join(install.swap_path().file_name().unwrap_or_default());
    fs::create_dir(directory)
        .and_then(|()| fs::set_permissions(directory, executable_mode()))
        .map_err(start_error)?;
    // A multi-file release is mounted read-only, and a single binary is copied. `mount` runs inside the
    // release and is given `.` unresolved (`--no-canonicalize`), because the release's path may be hidden.
    if release_source.is_dir() {
        fs::create_dir(&release).map_err(start_error)?;
        let mut mount = tool_command("mount");
        mount.args(["--no-canonicalize", "--bind", "-o", "ro", "."]);
        run_tool(mount.current_dir(release_source).arg(&release)).await?;
    } else {
        fs::copy(release_source, &release)
            .and_then(|_| fs::set_permissions(&release, executable_mode()))
            .map_err(start_error)?;
    }
    let log = File::create(directory.join("log")).map_err(start_error)?;
    let mut command = Command::new(install.program_of(&release));
    command
        .args(&launch.arguments)
        .env_clear()
        .envs(&launch.environment)
        .current_dir(&launch.working_dir)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(log.try_clone().map_err(start_error)?)
        .stderr(log);
    let owner = switchable(launch.owner.as_ref());
    set_new_session(&mut command, launch.limits, owner);
    spawn_session(&mut command).await.map_err(start_error)
}

/// Returns `owner` if this process can switch to that user. In a user namespace it cannot, and need not:
/// the namespace denies `setgroups` and maps a single user, which is already the database's.
pub(super) fn switchable(owner: Option<&Owner>) -> Option<&Owner> {
    let mode = fs::read_to_string("/proc/self/setgroups");
    owner.filter(|_| mode.is_ok_and(|mode| mode.trim() == "allow"))
}

/// Waits until the database is healthy, and returns the version that it reports.
pub(super) async fn wait_until_healthy(
    child: &mut Child,
    limit: Millis,
    adapter: &Adapter,
) -> anyhow::Result<Option<String>> {
    let mut last_probe = String::new();
    let until_healthy = async {
        loop {
            let health = adapter.health().await;
            if health.healthy {
                break health.version;
            }
            last_probe = health.detail;
            sleep(POLL_INTERVAL).await;
        }
    };
    let wait_result = tokio::select! {
        status = child.wait() => bail!("exited ({})", status.context("was lost")?),
        wait_result = timeout(limit.as_duration(), until_healthy) => wait_result,
    };
    wait_result.map_err(|_| {
        anyhow!("was not healthy after {limit}, the plan's --verify-deadline, without network access to its peers ({last_probe})")
    })
}

/// Stops the database with SIGTERM and waits for it to save its data, which the next step reads.
pub(super) async fn stop(child: &mut Child, limit: Millis) -> anyhow::Result<()> {
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
        kill_process(pid, Signal::TERM).context("cannot be stopped")?;
    }
    let exited = timeout(limit.as_duration(), child.wait()).await;
    ensure!(exited.is_ok(), "did not exit within {limit} of SIGTERM");
    Ok(())
}
