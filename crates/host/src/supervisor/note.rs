//! The files from which a new supervisor resumes.
//!
//! - `database.json` holds the database's process, the desired state and the settings that recent
//!   binaries were started with. The supervisor writes it.
//! - `allowed.json` is the allowlist of binaries that the supervisor may start automatically. The
//!   daemon writes it.

use std::io;
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::PlanId;
use serde::{Deserialize, Serialize};

use super::settings::Settings;
use super::wire::Desired;
use crate::binary::Known;
use crate::files::{Error, at};
use crate::json_file;
use crate::json_file::{read, write};
use crate::process::launch::Launch;
use crate::process::{Life, proc};

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Enough to recognize processes that the last few databases left running.
const SESSIONS_MAX: usize = 8;
/// Covers the running binary, the previous one, and two that failed.
const LAUNCHES_MAX: usize = 4;

/// The supervisor's persistent state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub database: Option<Life>,
    /// The last process that a supervisor started. If `database` differs, it was adopted.
    pub started: Option<Life>,
    pub desired: Desired,
    /// The session IDs of the last few databases. A leftover process in one of them is not reported
    /// as a foreign database.
    pub sessions: Vec<u32>,
    /// How recent binaries were started, oldest first.
    launches: Vec<Launched>,
    /// The digest of the installed file at the last start. After a reboot, it saves hashing the
    /// file again while the database is down.
    #[serde(default)]
    pub installed: Option<Known>,
    /// The kernel's boot ID when this state was written.
    boot: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Launched {
    /// `None` for a database that was found running.
    digest: Option<Digest>,
    launch: Launch,
    /// The last plan that restarted this binary, and the settings that it ran with before. A
    /// rollback of that plan restores them.
    #[serde(default)]
    replaced: Option<(PlanId, Launch)>,
}

impl Note {
    /// Loads the previous supervisor's state, and finds the running database even if the state does
    /// not list it. Blocking.
    ///
    /// After a reboot the recorded processes and the desired state are discarded, so the database
    /// is started. Fails if it cannot determine whether a database is running.
    pub fn recall(settings: &Settings) -> Result<Self, Error> {
        let boot = boot_id()?;
        let left = match read::<Self>(&Self::path(&settings.data_dir)) {
            Err(error) if !json_file::is_too_new(&error) => {
                tracing::warn!(%error, source = %error.source, "ignoring the damaged supervisor state");
                None
            }
            left => left?,
        };
        let mut note = match left {
            Some(left) if left.boot == boot => left,
            left => Self {
                database: None,
                started: None,
                desired: Desired::Up,
                sessions: Vec::new(),
                installed: left.as_ref().and_then(|left| left.installed),
                launches: left.map(|left| left.launches).unwrap_or_default(),
                boot,
            },
        };
        if !note.database.is_some_and(Life::is_running) {
            note.database =
                find(settings).map_err(at("list the processes in", Path::new("/proc")))?;
        }
        Ok(note)
    }

    pub fn set_database(&mut self, life: Option<Life>) {
        if let Some(life) = life {
            self.sessions.retain(|session| *session != life.pid);
            self.sessions.push(life.pid);
            let surplus = self.sessions.len().saturating_sub(SESSIONS_MAX);
            self.sessions.drain(..surplus);
        }
        self.database = life;
    }

    /// Returns the settings that this binary last ran with, or else those of the adopted database.
    /// If `plan` restarted the binary, returns the settings from before that plan.
    pub fn launch_of(&self, digest: &Digest, plan: Option<PlanId>) -> Option<&Launch> {
        let launched = self.launched_as(digest)?;
        let replaced = launched.replaced.as_ref();
        let replaced = replaced.filter(|(by, _)| Some(*by) == plan);
        Some(replaced.map_or(&launched.launch, |(_, launch)| launch))
    }

    fn launched_as(&self, digest: &Digest) -> Option<&Launched> {
        let of = |wanted: Option<&Digest>| {
            let mut newest_first = self.launches.iter().rev();
            newest_first.find(|launched| launched.digest.as_ref() == wanted)
        };
        of(Some(digest)).or_else(|| of(None))
    }

    pub fn newest_launch(&self) -> Option<&Launch> {
        self.launches.last().map(|launched| &launched.launch)
    }

    /// Records a start. `plan` is set if a plan started the binary with the current configuration,
    /// and is `None` after a crash or for a rollback.
    pub fn launched(&mut self, digest: Option<Digest>, launch: Launch, plan: Option<PlanId>) {
        let known = digest.and_then(|digest| self.launched_as(&digest));
        let replaced = known.and_then(|known| match (plan, &known.replaced) {
            (None, replaced) => replaced.clone(),
            // The same plan is retrying, so keep the settings from before its first attempt.
            (Some(plan), Some((by, _))) if *by == plan => known.replaced.clone(),
            (Some(plan), _) => Some((plan, known.launch.clone())),
        });
        self.launches.retain(|launched| launched.digest != digest);
        self.launches.push(Launched {
            digest,
            launch,
            replaced,
        });
        let surplus = self.launches.len().saturating_sub(LAUNCHES_MAX);
        self.launches.drain(..surplus);
    }

    pub fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("database.json")
    }

    /// Writes the state atomically. Blocking.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        write(path, self)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Allowed {
    digests: Vec<Digest>,
}

/// Writes the allowlist: the binaries that the supervisor may start without a request from the
/// daemon, in order of preference. Blocking.
pub fn write_allowed(data_dir: &Path, digests: &[Digest]) -> Result<(), Error> {
    let allowed = Allowed {
        digests: digests.to_vec(),
    };
    write(&allowed_path(data_dir), &allowed)
}

/// Reads the allowlist. Returns `None` if no daemon has written one, in which case any installed
/// binary may run. Blocking.
pub fn allowed(data_dir: &Path) -> Result<Option<Vec<Digest>>, Error> {
    let allowed: Option<Allowed> = read(&allowed_path(data_dir))?;
    Ok(allowed.map(|allowed| allowed.digests))
}

/// Finds a running database that the state file does not list.
///
/// It must run the installed binary or a backup, and either have the configured arguments or listen
/// on the configured port. Either is enough, because the configuration may have changed since the
/// process started.
fn find(settings: &Settings) -> io::Result<Option<Life>> {
    let installed = settings.install().may_run_as();
    let ours = |pid: &u32| {
        let path = proc::executable_path(*pid);
        path.is_some_and(|path| {
            installed.contains(&path) || path.parent() == Some(&settings.backups)
        })
    };
    let running: Vec<u32> = proc::processes()?.into_iter().filter(ours).collect();
    let same_words = |pid: &&u32| {
        let words = proc::command_line(**pid);
        words.is_some_and(|words| words.get(1..) == Some(settings.arguments.as_slice()))
    };
    let listens = |port| proc::listening(port).ok()?.pid;
    let found = match running.iter().find(same_words) {
        Some(pid) => Some(*pid),
        None if running.is_empty() => None,
        None => settings
            .port
            .and_then(listens)
            .filter(|pid| running.contains(pid)),
    };
    Ok(found.and_then(Life::of))
}

fn allowed_path(data_dir: &Path) -> PathBuf {
    data_dir.join("allowed.json")
}

fn boot_id() -> Result<String, Error> {
    let path = Path::new(BOOT_ID);
    let text = std::fs::read_to_string(path).map_err(at("read", path))?;
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::session::ResourceLimits;

    fn settings(directory: &Path) -> Settings {
        Settings::new(directory.to_owned(), directory.join("database"), Vec::new())
    }

    #[test]
    fn a_wish_outlives_the_supervisor_but_no_reboot_and_no_damage() {
        let directory = tempfile::tempdir().unwrap();
        let (settings, path) = (settings(directory.path()), Note::path(directory.path()));
        let mut note = Note::recall(&settings).unwrap();
        let new = (None, Desired::Up, 0);
        let told = |note: &Note| (note.database, note.desired, note.sessions.len());
        assert_eq!(told(&note), new);
        note.desired = Desired::Down;
        note.set_database(Life::of(std::process::id()));
        note.write(&path).unwrap();
        assert_eq!(Note::recall(&settings).unwrap(), note);
        note.boot = "an earlier boot".to_owned();
        note.write(&path).unwrap();
        assert_eq!(told(&Note::recall(&settings).unwrap()), new);
        std::fs::write(&path, b"{").unwrap();
        assert_eq!(told(&Note::recall(&settings).unwrap()), new);
    }

    /// A restart plan applies the current configuration to the same binary, so its rollback has to
    /// restore the earlier settings.
    #[test]
    fn what_a_plan_started_goes_back_to_the_settings_from_before_it() {
        let directory = tempfile::tempdir().unwrap();
        let mut note = Note::recall(&settings(directory.path())).unwrap();
        let launch = |argument: &str| Launch {
            arguments: vec![argument.to_owned()],
            environment: BTreeMap::new(),
            working_dir: directory.path().to_owned(),
            owner: None,
            limits: ResourceLimits::default(),
        };
        let (digest, plan) = (Digest::of(b"release"), Some(PlanId(7)));
        let ran = |note: &Note, plan| note.launch_of(&digest, plan).cloned();
        note.launched(None, launch("found"), None);
        note.launched(Some(digest), launch("new"), plan);
        // The database crashes, the supervisor restarts it, and the plan retries.
        note.launched(Some(digest), launch("new"), None);
        note.launched(Some(digest), launch("new"), plan);
        assert_eq!(ran(&note, None), Some(launch("new")));
        assert_eq!(ran(&note, plan), Some(launch("found")));
        note.launched(Some(digest), launch("newer"), Some(PlanId(8)));
        assert_eq!(ran(&note, Some(PlanId(8))), Some(launch("new")));
        assert_eq!(ran(&note, plan), Some(launch("newer")));
    }

    #[test]
    fn no_list_allows_everything_and_a_damaged_one_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(allowed(directory.path()).unwrap(), None);
        let digest = Digest::of(b"release");
        write_allowed(directory.path(), &[digest]).unwrap();
        assert_eq!(allowed(directory.path()).unwrap(), Some(vec![digest]));
        std::fs::write(allowed_path(directory.path()), b"{").unwrap();
        assert!(allowed(directory.path()).is_err());
    }
}
