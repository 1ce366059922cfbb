//! Models what makes the counts of a healthy database differ from its files, or from earlier counts.
//! None of it is a release's fault.

use aegis_updates_model::data::reading::{Count, Reading};

use super::database::{CORRUPT, Directory, File, OPAQUE_FILE, Rows, SERIES, STORED_MODELS, Write};
use super::host::{Data, ModelHost};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    UnsavedRecords,
    ExpiringRecords,
    /// A delete that began before the fence takes effect behind it.
    LongRequests,
    StrayFile,
    OpaqueFile,
    /// The fence ends when its daemon stops renewing it, or in the middle of a step.
    LapsingFence,
}

impl Quirk {
    pub const ALL: [Self; 6] = [
        Self::UnsavedRecords,
        Self::ExpiringRecords,
        Self::LongRequests,
        Self::StrayFile,
        Self::OpaqueFile,
        Self::LapsingFence,
    ];
}

/// The model that can have an `Unsaved` record.
pub const UNSAVED_MODEL: &str = "sql";

/// A record that the process counts, in addition to `Data::memory`, and that its files lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsaved {
    UntilNextSave,
    /// No save ever stores this row.
    Row,
    /// No save ever stores the table that holds it.
    Table,
}

impl Data {
    pub fn add_unreadable_file(&mut self, name: &'static str) {
        self.files.insert(
            name,
            File {
                format: CORRUPT,
                rows: Rows::new(),
            },
        );
    }

    /// Stores a point, which expires before any other does.
    pub fn add_point(&mut self) {
        let rows = [(self.expired_points, 0)].into();
        self.files.insert(SERIES, File { format: 0, rows });
    }

    pub fn has_unsavable_record(&self) -> bool {
        self.unsaved.is_some_and(|it| it != Unsaved::UntilNextSave)
    }

    /// Adds what only a count of the live process shows.
    pub(super) fn count_unsettled(&self, reading: &mut Reading) {
        reading.has_running_request = self.running_delete.is_some();
        if let Some(unsaved) = self.unsaved
            && let Some(Count::Exact(items)) = reading.models.get_mut(UNSAVED_MODEL)
        {
            let table = if unsaved == Unsaved::Table {
                "renamed"
            } else {
                UNSAVED_MODEL
            };
            *items.entry(table.to_owned()).or_default() += 1;
        }
    }
}

impl ModelHost<'_> {
    pub fn draws(&mut self, quirk: Quirk, per_mille: u64) -> bool {
        self.config.quirks.contains(&quirk) && self.random.between(0, 999) < per_mille
    }

    /// Lets a client of a serving node do something unusual.
    pub(super) fn serve_unusual_client(&mut self) {
        if self.draws(Quirk::UnsavedRecords, 300) {
            match (self.host.data.unsaved, self.random.between(0, 9)) {
                (Some(_), _) => self.save_memory(),
                // These need an operator each time, so the run would never end with more of them.
                (None, 0 | 1) if self.host.start_count > 2 => {}
                (None, 0) => self.host.data.unsaved = Some(Unsaved::Row),
                (None, 1) => self.host.data.unsaved = Some(Unsaved::Table),
                (None, _) => self.host.data.unsaved = Some(Unsaved::UntilNextSave),
            }
        }
        if self.draws(Quirk::ExpiringRecords, 500) {
            self.host.data.add_point();
        }
        if self.host.start_count == 2 && self.draws(Quirk::OpaqueFile, 500) {
            self.host.data.add_unreadable_file(OPAQUE_FILE);
        }
    }

    /// Counts the points in `files`. They may expire right afterwards.
    pub(super) fn count_points(&mut self, files: &Directory, reading: &mut Reading) {
        if !self.config.quirks.contains(&Quirk::ExpiringRecords) {
            return;
        }
        let oldest = self.host.data.expired_points;
        let points = files
            .get(SERIES)
            .map_or(0, |it| it.rows.range(oldest..).count());
        let items = [(SERIES.to_owned(), points as u64)].into();
        reading
            .models
            .insert(SERIES.to_owned(), Count::Approximate(items));
        if let Some((&key, _)) = files
            .get(SERIES)
            .and_then(|it| it.rows.range(oldest..).next())
        {
            let items = [(SERIES.to_owned(), key)].into();
            reading.oldest.insert(SERIES.to_owned(), items);
        }
        if self.random.percent(25) {
            self.host.data.expired_points += 1;
        }
    }

    /// Called just before clients are shut out.
    pub(super) fn begin_long_request(&mut self) {
        let data = &self.host.data;
        if data.fence.is_none()
            && data.records.restart().is_none()
            && self.host.is_healthy(self.now_ms)
            && self.draws(Quirk::LongRequests, 500)
        {
            self.host.data.running_delete = self.random.pick(&STORED_MODELS).copied();
        }
    }

    pub fn finish_long_request(&mut self) {
        let data = &mut self.host.data;
        if let Some(model) = data.running_delete.take()
            && self.host.model.running.is_some()
            && let Some(&key) = data.memory[model].keys().next_back()
        {
            // The fence has cut the connection, so the client must expect either outcome.
            data.promises.undecided.insert((model, key));
            self.write(model, Write::Delete { key }, false);
        }
    }

    /// Runs the save that the database makes regularly, and when it is stopped.
    pub fn save_memory(&mut self) {
        if let Some(conduct) = self.running_conduct() {
            conduct.replay_log(&mut self.host.data.files);
        }
        let unsaved = &mut self.host.data.unsaved;
        if unsaved
            .take_if(|it| *it == Unsaved::UntilNextSave)
            .is_some()
        {
            let key = self.random.next();
            self.write(UNSAVED_MODEL, Write::Put { key, value: 0 }, false);
        }
    }

    /// Sets a lapsed fence up again, and does what the database does between the signal and its exit.
    pub fn shut_down(&mut self) {
        self.host.data.maintain_fence();
        self.finish_long_request();
        self.save_memory();
        self.save_at_stop();
        self.host.data.saved_at_ms = Some(self.now_ms);
        self.host.data.check_stop();
    }
}
