//! The state from which a new supervisor resumes, in the file `database.json`.
//!
//! It holds the database's process, whether it should be running, and the *launch* of each recent binary: the
//! settings, such as arguments and variables, that it was started with. The launches are kept because the
//! rollback of a plan must start the old binary with the settings from before that plan.
//!
//! A database is *adopted* if the supervisor found it running, and did not start it.

use std::io;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::json_file::{read, write};
use aegis_updates_host_os::{KnownDigest, Launch, ProcessIdentity, json_file};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use serde::{Deserialize, Serialize};

use super::discovery::find_unrecorded_database;
use super::protocol::DesiredState;
use super::settings::SupervisorSettings;

/// How many session IDs are kept: enough to recognize what the last few database processes left running.
const SESSIONS_MAX: usize = 8;
/// How many launches are kept: those of the running binary, the previous one, and two that failed.
const LAUNCHES_MAX: usize = 4;

/// The supervisor's persistent state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SupervisorState {
    pub database: Option<ProcessIdentity>,
    /// The last database process that a supervisor started. If `database` names another process, that one
    /// was adopted.
    pub started: Option<ProcessIdentity>,
    pub desired: DesiredState,
    /// The Unix session IDs of the last few database processes. A child of an exited database may still
    /// hold the database's port. Its session shows that it belongs to this database, and not to an
    /// unrelated program.
    pub sessions: Vec<u32>,
    /// How recent binaries were started, oldest first.
    launches: Vec<LaunchRecord>,
    /// The digest of the installed file at the last start. After a reboot, it saves hashing the
    /// file again while the database is down.
    #[serde(default)]
    pub installed: Option<KnownDigest>,
    /// The binary that last opened the data, recorded before its start. It keeps the supervisor from
    /// falling back to an older binary that cannot read that data. `None` after an adoption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_binary: Option<Digest>,
    /// The kernel's boot ID when this state was written.
    boot: String,
}

/// The settings that one binary was last started with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LaunchRecord {
    /// The binary's digest, or `None` for an adopted database.
    digest: Option<Digest>,
    launch: Launch,
    /// The last plan that restarted this binary, and the settings that the binary had before that plan. A
    /// rollback of the plan restores them.
    #[serde(default)]
    replaced: Option<(PlanId, Launch)>,
}

impl LaunchRecord {
    /// Returns the value of `replaced` after this binary's next start, which `plan` has requested.
    fn replaced_after(&self, plan: Option<PlanId>) -> Option<(PlanId, Launch)> {
        let last_plan = self.replaced.as_ref().map(|(plan, _)| *plan);
        match plan {
            Some(plan) if last_plan != Some(plan) => Some((plan, self.launch.clone())),
            // Without a plan, or if the same plan retries, keep the settings from before its first attempt.
            _ => self.replaced.clone(),
        }
    }
}

impl SupervisorState {
    /// Loads the previous supervisor's state, and finds the running database even if the state does
    /// not list it. Blocking.
    ///
    /// After a reboot, the recorded processes are discarded and the desired state is reset to `Up`, so
    /// the database is started. A damaged file is ignored. Fails if a newer aegis-updates wrote the file,
    /// or if the running processes cannot be listed.
    pub(crate) fn load(settings: &SupervisorSettings) -> Result<Self, Error> {
        let boot = boot_id()?;
        let stored = match read::<Self>(&Self::path(&settings.data_dir)) {
            Err(error) if !json_file::is_too_new(&error) => {
                tracing::warn!(%error, source = %error.source, "ignoring the damaged supervisor state");
                None
            }
            stored => stored?,
        };
        let mut state = match stored {
            Some(stored) if stored.boot == boot => stored,
            // First start, or a reboot: keep only what does not refer to a process.
            stored => Self {
                database: None,
                started: None,
                desired: DesiredState::Up,
                sessions: Vec::new(),
                installed: stored.as_ref().and_then(|stored| stored.installed),
                last_binary: stored.as_ref().and_then(|stored| stored.last_binary),
                launches: stored.map(|stored| stored.launches).unwrap_or_default(),
                boot,
            },
        };
        // If `last_binary` was not stored, the newest launch shows which binary last opened the data.
        state.last_binary = state.last_binary.or_else(|| state.launches.last()?.digest);
        if !state.database.is_some_and(ProcessIdentity::is_running) {
            state.database = find_unrecorded_database(settings)
                .map_err(io_context("list the processes in", Path::new("/proc")))?;
        }
        Ok(state)
    }

    /// Records the database's current process, or that there is none, and remembers its session.
    pub(crate) fn set_database(&mut self, identity: Option<ProcessIdentity>) {
        // The database leads its own session, so its PID is also its session ID.
        if let Some(identity) = identity {
            self.sessions.retain(|session| *session != identity.pid);
            self.sessions.push(identity.pid);
            let surplus = self.sessions.len().saturating_sub(SESSIONS_MAX);
            self.sessions.drain(..surplus);
        }
        self.database = identity;
    }

    /// Returns the settings that the binary `digest` last ran with. For the rollback of `plan`, returns the
    /// settings from before that plan, if the plan has restarted this binary.
    pub(crate) fn launch_of(&self, digest: &Digest, plan: Option<PlanId>) -> Option<&Launch> {
        let record = self.find_record(digest)?;
        match &record.replaced {
            Some((replaced_by, earlier)) if plan == Some(*replaced_by) => Some(earlier),
            _ => Some(&record.launch),
        }
    }

    /// Returns this binary's record, or else that of the adopted database. An adopted database is recorded
    /// without a digest, so it may have run this binary.
    fn find_record(&self, digest: &Digest) -> Option<&LaunchRecord> {
        let newest_for = |wanted: Option<&Digest>| {
            let mut newest_first = self.launches.iter().rev();
            newest_first.find(|record| record.digest.as_ref() == wanted)
        };
        newest_for(Some(digest)).or_else(|| newest_for(None))
    }

    pub(crate) fn newest_launch(&self) -> Option<&Launch> {
        self.launches.last().map(|record| &record.launch)
    }

    /// Records that the binary `digest` was started with `launch`, and sets `last_binary`.
    ///
    /// If a plan started the binary, its settings may have changed. `plan` is then set, and the binary's
    /// earlier settings are kept for that plan's rollback. `plan` is `None` for a start after a crash and
    /// for a rollback, and `digest` is `None` for an adopted database.
    pub(crate) fn record_launch(
        &mut self,
        digest: Option<Digest>,
        launch: Launch,
        plan: Option<PlanId>,
    ) {
        let previous = digest.and_then(|digest| self.find_record(&digest));
        let replaced = previous.and_then(|previous| previous.replaced_after(plan));
        self.last_binary = digest;
        self.launches.retain(|record| record.digest != digest);
        self.launches.push(LaunchRecord {
            digest,
            launch,
            replaced,
        });
        let surplus = self.launches.len().saturating_sub(LAUNCHES_MAX);
        self.launches.drain(..surplus);
    }

    pub(crate) fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("database.json")
    }

    /// Writes the state atomically. Blocking.
    pub(crate) fn write(&self, path: &Path) -> Result<(), Error> {
        write(path, self)
    }
}

fn boot_id() -> Result<String, Error> {
    let id = procfs::sys::kernel::random::boot_id().map_err(io::Error::other);
    id.map_err(io_context("read the boot ID in", Path::new("/proc")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use aegis_updates_host_os::ResourceLimits;

    use super::*;

    fn settings(directory: &Path) -> SupervisorSettings {
        SupervisorSettings::new(directory.to_owned(), directory.join("database"), Vec::new())
    }

    #[test]
    fn desired_state_resets_after_reboot_or_corruption() {
        let directory = tempfile::tempdir().unwrap();
        let (settings, path) = (
            settings(directory.path()),
            SupervisorState::path(directory.path()),
        );
        let mut state = SupervisorState::load(&settings).unwrap();
        let initial = (None, DesiredState::Up, 0);
        let summary =
            |state: &SupervisorState| (state.database, state.desired, state.sessions.len());
        assert_eq!(summary(&state), initial);
        // Within one boot, the state is loaded as it was written.
        state.desired = DesiredState::Down;
        state.set_database(ProcessIdentity::from_pid(std::process::id()));
        state.write(&path).unwrap();
        assert_eq!(SupervisorState::load(&settings).unwrap(), state);
        // After a reboot, and if the file is corrupt, it is reset.
        state.boot = "an earlier boot".to_owned();
        state.write(&path).unwrap();
        assert_eq!(summary(&SupervisorState::load(&settings).unwrap()), initial);
        std::fs::write(&path, b"{").unwrap();
        assert_eq!(summary(&SupervisorState::load(&settings).unwrap()), initial);
    }

    /// A restart plan applies the current configuration to the same binary, so its rollback has to
    /// restore the earlier settings.
    #[test]
    fn rollback_uses_the_settings_from_before_the_plan() {
        let directory = tempfile::tempdir().unwrap();
        let mut state = SupervisorState::load(&settings(directory.path())).unwrap();
        let launch = |argument: &str| Launch {
            arguments: vec![argument.to_owned()],
            environment: BTreeMap::new(),
            working_dir: directory.path().to_owned(),
            owner: None,
            limits: ResourceLimits::default(),
        };
        let (digest, plan) = (Digest::of(b"release"), Some(PlanId(7)));
        let launch_for = |state: &SupervisorState, plan| state.launch_of(&digest, plan).cloned();
        state.record_launch(None, launch("found"), None);
        state.record_launch(Some(digest), launch("new"), plan);
        // The database crashes, the supervisor restarts it, and the plan retries.
        state.record_launch(Some(digest), launch("new"), None);
        state.record_launch(Some(digest), launch("new"), plan);
        assert_eq!(launch_for(&state, None), Some(launch("new")));
        assert_eq!(launch_for(&state, plan), Some(launch("found")));
        // Only the latest plan's earlier settings are kept.
        state.record_launch(Some(digest), launch("newer"), Some(PlanId(8)));
        assert_eq!(launch_for(&state, Some(PlanId(8))), Some(launch("new")));
        assert_eq!(launch_for(&state, plan), Some(launch("newer")));
    }
}
