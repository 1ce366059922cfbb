//! Models a database's files, what a release reads from them and does to them, and its clients.
//!
//! It follows Aegis. A binary starts healthy on a file that it cannot read, serves that model as
//! empty, and overwrites the file at the first write. The vault exists only in memory.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::fingerprint::Fingerprint;
use aegis_updates_model::data::reading::{Count, Reading};

use super::other_files::{LOG, LOGGED_MODEL, WIDGETS, Widgets, open};
use crate::simulation::random::Random;

pub const STORED_MODELS: [&str; 3] = ["documents", "keys", "sql"];
pub const VAULT: &str = "vault";
/// The model whose file format releases change.
pub const CONVERTED_MODEL: &str = "documents";
/// The model whose records expire, in the order of their keys.
pub const SERIES: &str = "timeseries";
/// A file of `CONVERTED_MODEL` that a crash left unreadable before the run.
pub const STRAY_FILE: &str = "stray";
/// A file of `CONVERTED_MODEL` that holds a client's records, although no count shows them.
pub const OPAQUE_FILE: &str = "opaque";
/// Every possible file, with its model.
pub const FILES: [(&str, &str); 8] = [
    ("documents", "documents"),
    ("keys", "keys"),
    ("sql", "sql"),
    (SERIES, SERIES),
    (STRAY_FILE, CONVERTED_MODEL),
    (OPAQUE_FILE, CONVERTED_MODEL),
    (WIDGETS, OTHER_FILES),
    (LOG, OTHER_FILES),
];
/// A format that no release reads.
pub const CORRUPT: u8 = u8::MAX;

/// Values by key.
pub type Rows = BTreeMap<u64, u64>;
pub type Content = BTreeMap<&'static str, Rows>;
pub type Directory = BTreeMap<&'static str, File>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct File {
    pub format: u8,
    pub rows: Rows,
}

/// What a release does to the files at each start.
#[derive(Debug, Clone, Copy, Default)]
pub struct Conduct {
    /// The newest format that it reads. It converts `CONVERTED_MODEL` to it.
    pub format: u8,
    pub harm: Option<(Harm, &'static str)>,
    /// Whether it also harms a copy, so that a rehearsal can tell.
    pub shows_in_trials: bool,
    pub widgets: Widgets,
    pub has_log: bool,
    /// It has no count routes.
    pub lacks_routes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    DropsRecords,
    DeletesFile,
    CorruptsFile,
    /// Keeps every count, so only a rehearsal can notice it.
    ChangesValues,
}

impl Conduct {
    /// Changes the files as a start does, and returns what the process then holds.
    pub fn start(self, files: &mut Directory, is_trial: bool) -> Content {
        self.replay_log(files);
        self.load_widgets(files, is_trial);
        match self.harm.filter(|_| self.shows_in_trials || !is_trial) {
            Some((Harm::DeletesFile, model)) => drop(files.remove(model)),
            Some((Harm::ChangesValues, model)) => {
                let values = files
                    .get_mut(model)
                    .into_iter()
                    .flat_map(|it| it.rows.values_mut());
                values.for_each(|value| *value = value.wrapping_add(1));
            }
            Some((harm, model)) => {
                if let Some(file) = files.get_mut(model) {
                    file.rows.pop_first();
                    if harm == Harm::CorruptsFile {
                        (file.format, file.rows) = (CORRUPT, Rows::new());
                    }
                }
            }
            None => {}
        }
        if let Some(file) = files.get_mut(CONVERTED_MODEL) {
            file.format = file.format.max(self.format);
        }
        let read = |model| {
            let file = files.get(model).filter(|file| file.format <= self.format);
            (model, file.map(|it| it.rows.clone()).unwrap_or_default())
        };
        let mut content: Content = STORED_MODELS.into_iter().map(read).collect();
        content.insert(VAULT, Rows::new());
        content
    }

    /// Whether it would read all that the model's file holds, and leave it unharmed.
    pub fn keeps(self, files: &Directory, model: &str) -> bool {
        self.harm.is_none_or(|(_, harmed)| harmed != model)
            && files
                .get(model)
                .is_none_or(|file| file.format <= self.format)
    }

    /// Stores a write whose result is `rows`. Unless it is logged, it replaces the model's file.
    pub fn write(self, files: &mut Directory, model: &'static str, write: Write, rows: &Rows) {
        if self.has_log && model == LOGGED_MODEL {
            let is_readable = files.get(model).is_some_and(|it| it.format != CORRUPT);
            if is_readable && matches!(write, Write::Put { .. }) {
                return write.apply(open(files, LOG));
            }
            open(files, LOG).clear();
        }
        if model != VAULT {
            let format = self.format * u8::from(model == CONVERTED_MODEL);
            let rows = rows.clone();
            files.insert(model, File { format, rows });
        }
    }

    /// Counts what a process holds, and compares that with its files as the Aegis adapter does.
    pub fn count(self, content: &Content, files: &Directory, hashed: &BTreeSet<String>) -> Reading {
        let mut reading = Reading::default();
        for (&model, rows) in content {
            let name = || model.to_owned();
            let items = [(name(), rows.len() as u64)].into();
            reading.models.insert(name(), Count::Exact(items));
            if let Some(file) = files.get(model) {
                reading.encodings.insert(name(), [file.format].into());
                let unread = (file.format > self.format).then(name);
                reading
                    .unread_files
                    .insert(name(), unread.into_iter().collect());
            }
            if hashed.contains(model) {
                let fingerprint = Fingerprint::of([&format!("{rows:?}").into()]);
                reading
                    .contents
                    .insert(name(), [(name(), Some(fingerprint))].into());
            }
        }
        for file in [STRAY_FILE, OPAQUE_FILE] {
            if files.contains_key(file) {
                let unread = reading.unread_files.entry(CONVERTED_MODEL.to_owned());
                unread.or_default().insert(file.to_owned());
            }
        }
        reading
    }
}

/// One request of a client.
#[derive(Debug, Clone, Copy)]
pub enum Write {
    Put { key: u64, value: u64 },
    Delete { key: u64 },
    DeleteAll,
}

impl Write {
    /// Draws an insert, an update or a delete for a model that holds `rows`.
    pub fn draw(random: &mut Random, rows: &Rows) -> Self {
        let (new, value) = (random.next(), random.next());
        let existing = rows.keys().next_back().copied().unwrap_or(new);
        match random.between(0, 39) {
            0 => Self::DeleteAll,
            1..=12 => Self::Delete { key: existing },
            13..=22 => Self::Put {
                key: existing,
                value,
            },
            _ => Self::Put { key: new, value },
        }
    }

    pub fn apply(self, rows: &mut Rows) {
        match self {
            Self::Put { key, value } => drop(rows.insert(key, value)),
            Self::Delete { key } => drop(rows.remove(&key)),
            Self::DeleteAll => rows.clear(),
        }
    }
}
