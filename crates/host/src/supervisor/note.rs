//! What the supervisor writes down, so that one that starts after it goes on: the database's process, whether
//! it is to be up, with what its binaries were started, and (written by the daemon) which of them may be.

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
/// Enough to recognise what the last few databases left running.
const SESSIONS_MAX: usize = 8;
/// The running binary, the one before it, and two that did not last.
const LAUNCHES_MAX: usize = 4;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub database: Option<Life>,
    /// The last process that a supervisor started; any other was found.
    pub started: Option<Life>,
    pub desired: Desired,
    /// Sessions of the last few databases: their leftovers are no strangers.
    pub sessions: Vec<u32>,
    /// Newest last.
    launches: Vec<Launched>,
    /// What was read before it was started last; after a reboot the database need not wait until it is read again.
    #[serde(default)]
    pub installed: Option<Known>,
    boot: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Launched {
    /// `None`: of the database that was found running.
    digest: Option<Digest>,
    launch: Launch,
    /// With what the same binary ran before this plan started it anew.
    #[serde(default)]
    replaced: Option<(PlanId, Launch)>,
}

impl Note {
    /// What an earlier supervisor left, and the database that runs, whether or not it stands there. Another
    /// boot's note is void: a reboot starts the database. An error: nobody can tell whether one runs. Blocking.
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

    /// With what this binary ran last, as far as is known; where this plan has started it, before that.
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

    /// `plan`: which one has started it as configured; a crash or a way back has not.
    pub fn launched(&mut self, digest: Option<Digest>, launch: Launch, plan: Option<PlanId>) {
        let known = digest.and_then(|digest| self.launched_as(&digest));
        let replaced = known.and_then(|known| match (plan, &known.replaced) {
            (None, replaced) => replaced.clone(),
            // It was tried before.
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

    /// Blocking.
    pub fn write(&self, path: &Path) -> Result<(), Error> {
        write(path, self)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Allowed {
    digests: Vec<Digest>,
}

/// The daemon's list of binaries that may be started without it, the best first. Blocking.
pub fn write_allowed(data_dir: &Path, digests: &[Digest]) -> Result<(), Error> {
    let allowed = Allowed {
        digests: digests.to_vec(),
    };
    write(&allowed_path(data_dir), &allowed)
}

/// `None`: no daemon ever said, and whatever is installed may run. Blocking.
pub fn allowed(data_dir: &Path) -> Result<Option<Vec<Digest>>, Error> {
    let allowed: Option<Allowed> = read(&allowed_path(data_dir))?;
    Ok(allowed.map(|allowed| allowed.digests))
}

/// A database of which no note tells: the same program, with the same arguments or on the same port. Its arguments may
/// have been changed since it was started, and so may the configuration.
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

    /// A restart brings the newest settings to the program that runs already, and may have to give them up.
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
        // It crashed, was started by its supervisor, and then tried again.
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
