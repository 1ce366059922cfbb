//! Models two files that no count shows, and checks R13 for them: a model that is saved only at a
//! clean stop, and a redo log.

use std::collections::BTreeSet;

use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::other_files::{OtherFile, OtherFiles};
use aegis_updates_model::data::reading::{Count, Reading};

use super::config::DataConfig;
use super::database::{Conduct, Directory, File, Rows};
use super::host::{Data, ModelHost};

/// A model that the product does not know, unless `DataConfig::counts_widgets` is set.
pub const WIDGET_MODEL: &str = "widgets";
/// That model's file.
pub const WIDGETS: &str = "widgets.ncb";
/// Holds the puts to `LOGGED_MODEL` since its last save.
pub const LOG: &str = "oplog/1.log";
pub const LOGGED_MODEL: &str = "keys";

/// What a release does with `WIDGETS`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Widgets {
    /// It lacks the model, and never opens the file.
    #[default]
    Ignored,
    Kept,
    /// It cannot decode the file, and overwrites it at its stop.
    EmptiedAtStop,
    DeletedAtStart,
    /// It empties the file at its start, except in a trial.
    EmptiedLive,
}

/// Returns the rows of a file that may be absent.
pub fn rows_of(files: &Directory, name: &str) -> Rows {
    files
        .get(name)
        .map(|it| it.rows.clone())
        .unwrap_or_default()
}

/// Returns the rows of a file, which is created if it is absent.
pub(super) fn open<'a>(files: &'a mut Directory, name: &'static str) -> &'a mut Rows {
    &mut files.entry(name).or_default().rows
}

/// Returns a model's records, including those that only the log holds.
pub(super) fn stored(files: &Directory, model: &str) -> Option<Rows> {
    let mut rows = files.get(model)?.rows.clone();
    if model == LOGGED_MODEL {
        rows.extend(rows_of(files, LOG));
    }
    Some(rows)
}

/// Describes the files as the host does. `reader` is the release that a trial has just stopped.
pub(super) fn describe(
    config: &DataConfig,
    files: &Directory,
    reader: Option<Conduct>,
) -> OtherFiles {
    let describe = |(name, was_opened): (&str, _)| {
        let File { rows, .. } = files.get(name)?;
        let bytes = match name {
            // A record is longer than a header, whose content the host does not compare.
            LOG => {
                let record = |(key, value)| format!("put keys/{key:020} = {value:020}\n");
                rows.iter().map(record).collect()
            }
            _ => format!("{:?}", Vec::from_iter(rows.values())),
        };
        let mut file = OtherFile::of(bytes.as_bytes());
        file.was_opened = was_opened;
        Some((name.to_owned(), file))
    };
    let files = [
        (WIDGETS, reader.map(|it| it.widgets != Widgets::Ignored)),
        (LOG, reader.map(|it| it.has_log)),
    ];
    files
        .into_iter()
        .filter(|(name, _)| config.files().any(|it| it == (*name, OTHER_FILES)))
        .filter_map(describe)
        .collect()
}

impl Conduct {
    pub fn has_other_files(self) -> bool {
        self.has_log || self.widgets != Widgets::Ignored
    }

    /// Moves the log's records into their model's file, however old they are.
    pub(super) fn replay_log(self, files: &mut Directory) {
        if self.has_log {
            for (key, value) in std::mem::take(open(files, LOG)) {
                open(files, LOGGED_MODEL).insert(key, value);
            }
        }
    }

    pub(super) fn load_widgets(self, files: &mut Directory, is_trial: bool) {
        match self.widgets {
            Widgets::DeletedAtStart => drop(files.remove(WIDGETS)),
            Widgets::EmptiedLive if !is_trial => open(files, WIDGETS).clear(),
            _ => {}
        }
    }

    /// Changes the files as a clean stop does.
    pub(super) fn stop(self, files: &mut Directory, unsaved_widgets: Rows) {
        self.replay_log(files);
        match self.widgets {
            Widgets::Ignored | Widgets::DeletedAtStart => {}
            Widgets::EmptiedAtStop => open(files, WIDGETS).clear(),
            Widgets::Kept | Widgets::EmptiedLive => open(files, WIDGETS).extend(unsaved_widgets),
        }
    }

    /// Returns the keys of the saved widgets that a process of this release serves.
    pub fn served_widgets(self, files: &Directory) -> BTreeSet<u64> {
        match self.widgets {
            Widgets::Kept | Widgets::EmptiedLive => rows_of(files, WIDGETS).into_keys().collect(),
            _ => BTreeSet::new(),
        }
    }
}

impl ModelHost<'_> {
    pub(super) fn running_conduct(&self) -> Option<Conduct> {
        Some(self.config.conduct_of(self.host.model.running_digest()?))
    }

    /// Counts the widgets, if the daemon looks for their route and the release has it.
    pub(super) fn count_widgets(
        &self,
        conduct: Conduct,
        files: &Directory,
        unsaved: usize,
        reading: &mut Reading,
    ) {
        if !self.config.counts_widgets {
            return;
        }
        let name = || WIDGET_MODEL.to_owned();
        let state = reading.states.entry(name()).or_default();
        state.saves_late = true;
        if !rows_of(files, WIDGETS).is_empty() {
            state.filled.insert(WIDGETS.to_owned());
        }
        if conduct.widgets != Widgets::Ignored {
            let count = conduct.served_widgets(files).len() + unsaved;
            reading
                .models
                .insert(name(), Count::Exact([(name(), count as u64)].into()));
        }
    }

    /// Lets a client add a widget, if the running release can keep it.
    pub(super) fn serve_widget_client(&mut self) {
        let is_kept = self
            .running_conduct()
            .is_some_and(|it| it.widgets == Widgets::Kept);
        if is_kept && self.random.percent(self.config.widget_percent) {
            let key = self.random.next();
            self.host.data.unsaved_widgets.insert(key, key);
        }
    }

    /// Saves what only a clean stop saves. A crash before that is not the updater's doing.
    pub(super) fn save_at_stop(&mut self) {
        if let Some(conduct) = self.running_conduct() {
            let data = &mut self.host.data;
            let widgets = std::mem::take(&mut data.unsaved_widgets);
            data.promises.widgets.extend(widgets.keys());
            conduct.stop(&mut data.files, widgets);
        }
    }
}

impl Data {
    /// Whether the live files or a copy have records in this file.
    pub(super) fn has_content(&self, name: &str) -> bool {
        let mut places = self
            .copies
            .values()
            .map(|it| &it.files)
            .chain([&self.files]);
        places.any(|files| !rows_of(files, name).is_empty())
    }

    /// Consent to lose other files covers the records that only the log holds.
    pub(super) fn accept_logged_records(&mut self) {
        if self.promises.accepted.contains(OTHER_FILES) && !rows_of(&self.files, LOG).is_empty() {
            self.promises.accepted.insert(LOGGED_MODEL.to_owned());
        }
    }

    /// A restored model must start with the log that belongs to it. A release that cannot read the
    /// log may start without it, if the operator has accepted that loss.
    pub(super) fn check_log_matches(&mut self, conduct: Conduct) {
        let expected = self.promises.restored_log.take();
        let log = rows_of(&self.files, LOG);
        let may_discard = !conduct.has_log && self.promises.accepted.contains(OTHER_FILES);
        let matches = expected.is_none_or(|it| it == log) || may_discard && log.is_empty();
        self.promises
            .require("R13", matches, "pairs restored files with another", LOG);
    }

    /// A node serves every saved widget, and no later release finds a stale log.
    pub(super) fn check_other_files(&mut self, conduct: Conduct) {
        let is_recoverable = self.has_content(WIDGETS);
        let promises = &mut self.promises;
        let is_allowed = promises
            .widgets
            .is_subset(&conduct.served_widgets(&self.files))
            || promises.accepted.contains(OTHER_FILES)
            || promises.accepted.contains(WIDGET_MODEL)
            || promises.reported.contains(OTHER_FILES) && is_recoverable
            || promises.has_skipped_rehearsal;
        promises.require("R13", is_allowed, "serves without the records in", WIDGETS);
        let is_current = conduct.has_log || rows_of(&self.files, LOG).is_empty();
        promises.require(
            "R13",
            is_current,
            "serves beside the unread records in",
            LOG,
        );
    }
}
