//! Lets the daemon spawn a supervisor if none responds.
//!
//! A new supervisor starts the database unless it finds one to adopt. The daemon therefore first checks that
//! no unrelated process has the database's port.

use std::io;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::files::{self, io_context};
use aegis_updates_host_os::{proc, run_blocking};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::BuiltinManager;
use crate::supervisor::state::SupervisorState;
use crate::supervisor::{Status, log};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SUPERVISOR_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the database's port to become free, if it is in use but no process is seen to own
/// it. The kernel may still be cleaning up after a process that exited.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

impl BuiltinManager {
    /// Returns the supervisor's status, after spawning one if none responds. The supervisor
    /// outlives the daemon, and a running database is not affected.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn ensure_supervisor(&self) -> Result<Status, ManagerError> {
        let _spawn_guard = self.spawn_lock.lock().await;
        if let Ok(status) = self.status().await {
            return Ok(status);
        }
        self.wait_for_port().await?;
        self.spawn_supervisor().await.map_err(ManagerError::Io)?;
        self.wait_for_response().await
    }

    /// Repeats `check_port_owner` while the port is in use without a visible owner.
    async fn wait_for_port(&self) -> Result<(), ManagerError> {
        let deadline = Instant::now() + PORT_RELEASE_TIMEOUT;
        loop {
            match self.check_port_owner().await {
                Err(ManagerError::ForeignDatabase { pid: None, .. })
                    if Instant::now() < deadline =>
                {
                    sleep(POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn wait_for_response(&self) -> Result<Status, ManagerError> {
        let deadline = Instant::now() + SUPERVISOR_START_TIMEOUT;
        loop {
            match self.status().await {
                Err(ManagerError::NoSupervisor { .. }) if Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Fails if a process other than the database or one of its children listens on the database's port.
    async fn check_port_owner(&self) -> Result<(), ManagerError> {
        let port = self.port;
        let state = self.load_state().await?;
        let install_path = self.settings.install_path.clone();
        run_blocking(move || {
            let listening = proc::listening(port).map_err(|error| {
                ManagerError::Io(io_context("read", "/proc/net/tcp".as_ref())(error))
            })?;
            let is_own = |pid| belongs_to_database(pid, &state);
            if listening.sockets == 0 || listening.pid.is_some_and(is_own) {
                return Ok(());
            }
            Err(ManagerError::ForeignDatabase {
                port,
                pid: listening.pid,
                executable: listening.pid.and_then(proc::executable_path),
                install_path,
            })
        })
        .await
    }

    /// Starts a supervisor, with its output in `supervisor.log`. Does not wait for a response.
    ///
    /// `commands` holds alternative command lines. Each call takes the next, so that a broken one cannot
    /// block the others.
    async fn spawn_supervisor(&self) -> Result<(), files::Error> {
        let data_dir = &self.settings.data_dir;
        let path = data_dir.join("supervisor.log");
        let open = move || {
            let log = log::open(&path)?;
            let log_clone = log.try_clone().map_err(io_context("share", &path))?;
            Ok((log, log_clone))
        };
        let (stdout, stderr) = run_blocking(open).await?;
        let spawn_count = self.spawn_count.fetch_add(1, Ordering::Relaxed);
        let command = self.commands.get(spawn_count % self.commands.len().max(1));
        let Some([program, arguments @ ..]) = command.map(Vec::as_slice) else {
            let no_command = io::Error::other("no command is configured");
            return Err(io_context("start a supervisor in", data_dir)(no_command));
        };
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .kill_on_drop(false);
        // The child is not awaited. Tokio reaps it if it exits before the daemon does.
        command
            .spawn()
            .map(drop)
            .map_err(io_context("start", program.as_ref()))
    }
}

/// Whether `pid` is the database or one of its children. A child is recognized by its Unix session, which is
/// that of the current database process or of a recent one.
fn belongs_to_database(pid: u32, state: &SupervisorState) -> bool {
    let database_pid = state.database.map(|identity| identity.pid);
    let is_database_session =
        |session| database_pid == Some(session) || state.sessions.contains(&session);
    database_pid == Some(pid) || proc::session(pid).is_some_and(is_database_session)
}
