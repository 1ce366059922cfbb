//! Finds the settings of the database's next start, for a preview or a plan.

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
    /// What the rehearsal uses. These are the running settings if the next ones are hidden.
    pub launch: Launch,
    /// The settings to which `edit` applies.
    pub before: LaunchSettings,
    pub edit: Edit,
    /// Describes the change in words that follow "starts". `None` if nothing changes.
    pub description: Option<String>,
    /// The edit is in a file that the daemon's probes cannot read, so they report no drift.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_unprobed: bool,
}

/// Where an operator edits the settings.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Source {
    Unknown,
    /// The daemon's configuration, for the built-in supervisor.
    Configuration,
    Unit(String),
    Ecosystem {
        app: App,
        path: PathBuf,
        earlier: Box<Evaluation>,
        current: Box<Evaluation>,
    },
}

impl NextStart {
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

    pub(super) fn configured(running: &Launch, mut launch: Launch, is_changed: bool) -> Self {
        // Settings that name no user must not make a trial run as the daemon's.
        launch.owner = launch.owner.or_else(|| running.owner.clone());
        if !is_changed {
            return Self::new(Source::Configuration, &launch.clone(), launch);
        }
        // A process that was started by hand has the variables of a login session.
        let variables: BTreeMap<_, _> = running.database_variables().collect();
        let mut comparable = running.clone();
        comparable.environment.retain(|name, _| {
            variables.contains_key(name) || launch.environment.contains_key(name)
        });
        Self::new(Source::Configuration, &comparable, launch)
    }

    /// Asks an external process manager.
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

    /// Whether the edit needs `--allow-drift`, although the process manager reports no drift.
    pub(crate) fn is_drift(&self) -> bool {
        !self.edit.is_empty()
            && (self.is_unprobed || matches!(self.source, Source::Ecosystem { .. }))
    }

    async fn of_unit(mut start: UnitStart, helper: &Helper, running: &Launch) -> (Self, Vec<Note>) {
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
        notes.extend(start.launch.clone().err().map(Note::Hidden));
        let launch = start.launch.unwrap_or_else(|_| running.clone());
        let mut next = Self::new(Source::Unit(start.unit), running, launch);
        next.is_unprobed = is_unprobed;
        // systemd may have expanded a variable into an argument.
        let values = running
            .database_variables()
            .chain(next.launch.database_variables())
            .filter(|(name, _)| !name.ends_with("_DIRECTORY"))
            .map(|(_, value)| value.as_str());
        next.description = next.description.map(|text| mask_values(&text, values));
        if !start.changed_inputs.is_empty() {
            let inputs = start.changed_inputs.join(" and ");
            next.description = Some(format!("with a changed {inputs}"));
        }
        (next, notes)
    }

    async fn of_app(stored: StoredApp, helper: &Helper, running: &Launch) -> (Self, Vec<Note>) {
        let (source, edit, mut notes) = match ecosystem::find_edit(&stored, helper).await {
            Ok(found) => found,
            Err(note) => (Source::Unknown, Edit::default(), vec![note]),
        };
        notes.extend((!stored.is_direct).then_some(Note::Hidden(Hidden::Wrapper)));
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

    /// Refuses a change that would take the database away from its clients or its data.
    pub(crate) async fn check(
        &self,
        running: &Launch,
        is_aegis: bool,
        helper: &Helper,
    ) -> Result<(), Refusal> {
        let [before, after] = [self.before.clone(), self.before.with(&self.edit)].map(|mut it| {
            // Another database may give the short flags a different meaning.
            it.arguments
                .retain(|word| is_aegis || !matches!(word.split('=').next(), Some("-p" | "-d")));
            CommandLine::parse(&it.arguments)
        });
        let default_port = || is_aegis.then(|| DEFAULT_PORT.to_owned());
        let [from, to] = [before.port, after.port].map(|it| it.or_else(default_port));
        if let Some((from, to)) = from.zip(to).filter(|(from, to)| from != to) {
            return Err(Refusal::Port { from, to });
        }
        let from = before.data_dir.map(|it| running.working_dir.join(it));
        let to = after.data_dir.map(|it| self.launch.working_dir.join(it));
        match (from, to) {
            (Some(from), to) if !to.as_ref().is_some_and(|to| is_same_directory(&from, to)) => {
                Err(Refusal::DataDir { from, to })
            }
            (None, Some(path)) if is_aegis => self.check_new_directory(path, helper).await,
            _ => Ok(()),
        }
    }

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

pub(super) fn is_same_directory(one: &Path, other: &Path) -> bool {
    one == other || resolve_install_path(one) == resolve_install_path(other)
}
