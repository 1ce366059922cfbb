//! Guards `state.json`, in which the data checks record the restart in progress, the copies of the
//! data directory, and the settings with which the database was started.
//!
//! The data checks run in *steps*, such as a rehearsal or the comparison after a start. A step takes the
//! lock, changes the state through a `StateGuard`, and calls `persist`. It may hold the lock for a long
//! time, so readers such as `status` use `published`, which never waits and shows only what is on disk.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use aegis_updates_host_managers::RunningProcess;
use aegis_updates_host_os::{Launch, MutexExt as _, ProcessIdentity, run_blocking};
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::host::Process;
use tokio::sync::{Mutex, MutexGuard};

use super::site::Site;
use super::state::State;
use crate::helper::file_jobs::Location;
use crate::helper::sandbox::Confinement;

/// Owns `state.json`. A step of the data checks holds its lock throughout, so steps never overlap.
pub(super) struct StateFile {
    /// The host's configuration, and its access to the database's process and the root helper.
    site: Arc<Site>,
    lock: Mutex<()>,
    /// The state as it was last read or written.
    published: std::sync::Mutex<Option<Arc<State>>>,
}

/// Exclusive access to the state. A change takes effect with `persist`.
pub(super) struct StateGuard<'a> {
    file: &'a StateFile,
    state: State,
    /// The state as it is on disk.
    stored: Arc<State>,
    /// The database's process at the last `observe_process`.
    running: Option<ProcessIdentity>,
    _lock: MutexGuard<'a, ()>,
}

impl StateFile {
    pub(crate) fn new(site: Arc<Site>) -> Self {
        Self {
            site,
            lock: Mutex::default(),
            published: std::sync::Mutex::default(),
        }
    }

    /// Waits for the lock, and reads the state from disk.
    pub(crate) async fn lock(&self) -> Result<StateGuard<'_>, DataError> {
        self.load(self.lock.lock().await).await
    }

    /// Like `lock`, but returns `None` if a step of the data checks has the lock.
    pub(crate) async fn try_lock(&self) -> Result<Option<StateGuard<'_>>, DataError> {
        match self.lock.try_lock() {
            Ok(lock) => self.load(lock).await.map(Some),
            Err(_) => Ok(None),
        }
    }

    /// Records that the daemon is shutting down cleanly (`is_stopped`), or clears that flag again. After
    /// a reboot, the next daemon reads the flag to tell an orderly shutdown from a power cut. Only a
    /// power cut counts as a crash of the database.
    ///
    /// Does nothing if the data checks are not watching a database process for crashes (`crash_watch`).
    /// Also does nothing if a step has the lock, instead of waiting for that step.
    pub(crate) async fn record_daemon_stop(&self, is_stopped: bool) -> Result<(), DataError> {
        match self.try_lock().await? {
            Some(mut state) if state.records.crash_watch().is_some() => {
                state.was_daemon_stopped = is_stopped;
                state.persist().await
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the stored state without waiting for a step, or `None` until it has been read.
    pub(crate) fn published(&self) -> Option<Arc<State>> {
        self.published.locked().clone()
    }

    async fn load<'a>(&'a self, lock: MutexGuard<'a, ()>) -> Result<StateGuard<'a>, DataError> {
        let state = State::load(&self.site.helper).await?;
        Ok(StateGuard {
            file: self,
            stored: self.publish(&state),
            state,
            running: None,
            _lock: lock,
        })
    }

    fn publish(&self, state: &State) -> Arc<State> {
        let stored = Arc::new(state.clone());
        *self.published.locked() = Some(stored.clone());
        stored
    }
}

impl StateGuard<'_> {
    pub(crate) fn stored(&self) -> &State {
        &self.stored
    }

    pub(crate) const fn running(&self) -> Option<ProcessIdentity> {
        self.running
    }

    /// Returns the database's data directory, taken from the daemon's configuration or from the arguments
    /// of the database's last start. Returns `None` if neither names one.
    pub(crate) fn location(&self) -> Option<Location> {
        self.file.site.location_of(self.last_launch())
    }

    /// Writes the state if it has changed.
    pub(crate) async fn persist(&mut self) -> Result<(), DataError> {
        if self.state != *self.stored {
            self.state.save(&self.file.site.helper).await?;
            self.stored = self.file.publish(&self.state);
        }
        Ok(())
    }

    /// Returns whether the database runs, with the digest of the running binary or else of the installed
    /// one. Also updates `running`.
    ///
    /// For a running process, this saves its settings (arguments and environment) and its `Confinement`
    /// (the process manager's restrictions, such as read-only mounts) to `state.json`. *Trials*, which
    /// run a binary on a copy of the data, use both to imitate the real process.
    pub(crate) async fn observe_process(&mut self) -> Result<Process, DataError> {
        let site = &self.file.site;
        let running = RunningProcess::find(&*site.process, &site.digests).await;
        let running = running.map_err(|error| DataError::failed(error.to_string()))?;
        self.running = running.map(|running| running.identity);
        let Some(RunningProcess { identity, digest }) = running else {
            let digests = site.digests.clone();
            let install = site.install.clone();
            let installed = run_blocking(move || digests.hash_path(install.program()).ok()).await;
            return Ok(Process::Stopped { installed });
        };
        // `has_started` means that a planned restart has started this process, and its data is not
        // verified yet. The process's settings may be faulty, so they must not replace settings that are
        // already stored for this binary.
        if !self.records.has_started() || self.launch_of(digest).is_none() {
            let launch = Launch::from_pid(identity.pid);
            let why = "cannot read the arguments of the database's process";
            let launch = launch.ok_or_else(|| DataError::failed(why))?;
            self.record_launch(digest, launch);
            self.confinement = Confinement::of(identity.pid);
            self.persist().await?;
        }
        Ok(Process::Running(digest))
    }
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut State {
        &mut self.state
    }
}
