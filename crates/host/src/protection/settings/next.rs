//! Finds the settings with which the database would next start, and refuses the changes that a plan
//! cannot make safely. Both a plan and its preview use this module.
//!
//! The settings are the database's arguments and environment variables. An *edit* is the difference between
//! the next settings and the current ones. An operator makes it in the daemon's configuration, in a systemd
//! unit, or in PM2's *ecosystem file*, the script that declares PM2's applications.
//!
//! An edit in systemd or PM2 is *drift*: a change outside aegis-updates, which a plan applies only with
//! `--allow-drift`. The daemon finds most drift by probing the process manager periodically. That probe
//! does not read an ecosystem file, or a file that the daemon's own systemd sandbox hides from it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::{CommandLine, DEFAULT_PORT};
use aegis_updates_host_managers::pm2::{App, Evaluation, StoredApp};
use aegis_updates_host_managers::{Declared, Hidden, ManagerError, ProcessManager, UnitStart};
use aegis_updates_host_os::{Launch, resolve_install_path};
use aegis_updates_model::settings::{Edit, LaunchSettings, mask_values};
use serde::{Deserialize, Serialize};

use super::ecosystem;
use super::messages::{Note, Refusal};
use crate::helper::Job;
use crate::helper::file_jobs::Location;
use crate::helper::new_directory::NewDirectory;
use crate::protection::launcher::Helper;

/// The next start, and how it differs from the current one.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct NextStart {
    pub source: Source,
    /// How to start the database in the rehearsal, the test run on a copy of its data. It has the next
    /// settings. If those cannot be determined, it has the settings of the running process.
    pub launch: Launch,
    /// The current settings, to which `edit` applies.
    pub before: LaunchSettings,
    pub edit: Edit,
    /// The edit as a phrase that completes "starts the database …". `None` if nothing changes.
    pub description: Option<String>,
    /// The database's unit has an environment file that the daemon cannot read, so the periodic probe
    /// cannot notice this edit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unprobed: bool,
}

/// Where an operator edits the settings.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Source {
    /// The next settings cannot be read, so they are assumed to be the current ones.
    Unknown,
    /// The daemon's configuration, for the built-in supervisor.
    Configuration,
    /// The systemd unit of this name.
    Unit(String),
    /// PM2's ecosystem file. The edit is the difference between what the file declared when the host last
    /// recorded it (`earlier`), and what it declares now (`current`).
    Ecosystem {
        app: App,
        path: PathBuf,
        earlier: Box<Evaluation>,
        current: Box<Evaluation>,
    },
}

impl NextStart {
    /// Describes a start with `launch`, compared with the `running` settings.
    fn new(source: Source, running: &Launch, launch: Launch) -> Self {
        let before = running.settings();
        let edit = Edit::between(&before, &launch.settings());
        Self {
            source,
            launch,
            description: edit.describe(&before),
            before,
            edit,
            is_unprobed: false,
        }
    }

    /// Like `configured`, but compares `launch` with itself, so the edit is empty. It serves a database that
    /// may overwrite its command line while it runs, which would look like an edit.
    pub(super) fn configured_without_edit(running: &Launch, launch: Launch) -> Self {
        let launch = with_default_owner(launch, running);
        Self::new(Source::Configuration, &launch.clone(), launch)
    }

    /// Describes a start by the built-in supervisor, with the configured `launch`.
    pub(super) fn configured(running: &Launch, launch: Launch) -> Self {
        let launch = with_default_owner(launch, running);
        // A process that was started by hand also has the variables of a login session. Their absence from
        // the configuration is not an edit. So compare a variable only if it is meant for the database, or
        // if the configuration sets it.
        let database_variables: BTreeMap<_, _> = running.database_variables().collect();
        let mut comparable = running.clone();
        comparable.environment.retain(|name, _| {
            database_variables.contains_key(name) || launch.environment.contains_key(name)
        });
        Self::new(Source::Configuration, &comparable, launch)
    }

    /// Describes a start by systemd or PM2, and returns the notes about it for the operator.
    pub(crate) async fn declared(
        manager: &dyn ProcessManager,
        helper: &Helper,
        running: &Launch,
    ) -> Result<(Self, Vec<Note>), ManagerError> {
        Ok(match manager.declared(running).await? {
            Declared::Nothing => (Self::new(Source::Unknown, running, running.clone()), vec![]),
            Declared::Unit(start) => Self::of_unit(*start, helper, running).await,
            Declared::Pm2(stored) => Self::of_app(*stored, helper, running).await,
        })
    }

    /// Whether the edit is drift that the periodic probe misses. The probe itself reports all other drift.
    pub(crate) fn is_drift(&self) -> bool {
        !self.edit.is_empty()
            && (self.is_unprobed || matches!(self.source, Source::Ecosystem { .. }))
    }

    /// Describes the next start of a systemd unit.
    async fn of_unit(mut start: UnitStart, helper: &Helper, running: &Launch) -> (Self, Vec<Note>) {
        // The root helper can read an environment file that the daemon cannot.
        let is_unprobed = matches!(start.launch, Err(Hidden::UnreadableFile(_)));
        if is_unprobed
            && let Ok(Some(launch)) = helper
                .run(Job::ReadUnit(start.unit.clone(), running.clone().into()))
                .await
        {
            start.launch = Ok(launch);
        }
        let mut notes = Vec::new();
        if start.needs_reload {
            notes.push(Note::NotLoaded(start.unit.clone()));
        }
        // `Hidden` is the reason why the next settings cannot be determined.
        notes.extend(start.launch.clone().err().map(Note::Hidden));
        let launch = start.launch.unwrap_or_else(|_| running.clone());
        let mut next = Self::new(Source::Unit(start.unit), running, launch);
        next.is_unprobed = is_unprobed;
        // The description quotes arguments, in which systemd may have expanded a variable, as in
        // `--token $TOKEN`. Any variable may be a secret, apart from those that name a directory.
        let secrets = running
            .database_variables()
            .chain(next.launch.database_variables())
            .filter(|(name, _)| !name.ends_with("_DIRECTORY"))
            .map(|(_, value)| value.as_str());
        next.description = next.description.map(|text| mask_values(&text, secrets));
        // For the unit's other settings and the files that it reads, only digests are known. The
        // description can therefore name what has changed, but not how.
        if !start.changed_inputs.is_empty() {
            let inputs = start.changed_inputs.join(" and ");
            next.description = Some(format!("with a changed {inputs}"));
        }
        (next, notes)
    }

    /// Describes the next start of a PM2 application: the settings that PM2 has `stored`, plus any
    /// edit of the ecosystem file.
    async fn of_app(stored: StoredApp, helper: &Helper, running: &Launch) -> (Self, Vec<Note>) {
        let (source, edit, mut notes) = match ecosystem::find_edit(&stored, helper).await {
            Ok(found) => found,
            Err(note) => (Source::Unknown, Edit::default(), vec![note]),
        };
        // If PM2 starts the database through a wrapper script, that script may pass other settings than
        // those that PM2 shows.
        if !stored.is_direct {
            notes.push(Note::Hidden(Hidden::Wrapper));
        }
        let next = Self {
            source,
            launch: stored.launch(running, &edit),
            description: edit.describe(&stored.settings),
            before: stored.settings,
            edit,
            is_unprobed: false,
        };
        (next, notes)
    }

    /// Refuses an edit that would separate the database from its clients or its data: another port, or
    /// another data directory. An Aegis node that has no data directory may be given one.
    pub(crate) async fn check(
        &self,
        running: &Launch,
        is_aegis: bool,
        helper: &Helper,
    ) -> Result<(), Refusal> {
        let before = parse_flags(self.before.clone(), is_aegis);
        let after = parse_flags(self.before.with(&self.edit), is_aegis);

        let default_port = || is_aegis.then(|| DEFAULT_PORT.to_owned());
        if let Some(from) = before.port.or_else(default_port)
            && let Some(to) = after.port.or_else(default_port)
            && from != to
        {
            return Err(Refusal::Port { from, to });
        }

        let old_dir = before.data_dir.map(|it| running.working_dir.join(it));
        let new_dir = after.data_dir.map(|it| self.launch.working_dir.join(it));
        match (old_dir, new_dir) {
            (Some(from), Some(to)) if is_same_directory(&from, &to) => Ok(()),
            (Some(from), to) => Err(Refusal::DataDir { from, to }),
            (None, Some(first)) if is_aegis => self.check_new_directory(first, helper).await,
            (None, _) => Ok(()),
        }
    }

    /// Checks the directory for a node that had no data directory. Refuses one that already has files,
    /// which the node would take for its data, or that the database's user cannot write to.
    async fn check_new_directory(&self, path: PathBuf, helper: &Helper) -> Result<(), Refusal> {
        let location = Location::bare(path.clone(), &self.launch);
        match helper.run(Job::InspectNewDirectory(location)).await? {
            NewDirectory::Usable => Ok(()),
            NewDirectory::NotEmpty => Err(Refusal::NotEmpty(path)),
            NewDirectory::NotWritable => {
                let user = self.launch.owner.as_ref().map_or(0, |it| it.user);
                Err(Refusal::NotWritable { path, user })
            }
        }
    }
}

/// If the configured `launch` names no user, keeps the running database's. The rehearsal would otherwise
/// run as the daemon's user.
fn with_default_owner(mut launch: Launch, running: &Launch) -> Launch {
    launch.owner = launch.owner.or_else(|| running.owner.clone());
    launch
}

/// Parses the arguments as Aegis's flags. For another database, it ignores the short forms of `--port`
/// and `--data-dir`, which may mean something else there.
fn parse_flags(mut settings: LaunchSettings, is_aegis: bool) -> CommandLine {
    if !is_aegis {
        let is_short_flag = |word: &str| matches!(word.split('=').next(), Some("-p" | "-d"));
        settings.arguments.retain(|word| !is_short_flag(word));
    }
    CommandLine::parse(&settings.arguments)
}

/// Whether both paths lead to one directory, possibly through symbolic links.
pub(super) fn is_same_directory(one: &Path, other: &Path) -> bool {
    one == other || resolve_install_path(one) == resolve_install_path(other)
}
