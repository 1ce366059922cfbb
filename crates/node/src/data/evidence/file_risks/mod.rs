//! Decides whether an update or a rollback would lose files whose records the host cannot count.
//!
//! A later release may add a model or a write-ahead log (a *log*) that the host does not know. Those can be
//! judged only from listings of the files (`OtherFiles`). There are two entry points, and a loss that either
//! finds needs the operator's consent:
//!
//! - For an update, `collapsed` returns the files that the new release deletes or empties.
//! - For a rollback, `Rollback::risks` returns the files whose data the old binary would lose.
//!
//! An *entry* is a file or directory at the top of the data directory. A binary that opens `wal/1` uses the
//! whole entry `wal`.

mod comparison;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::data::{
    OtherFiles, emptied, entry_of, filled, gained, has_wal_name, is_text_log,
};

use self::comparison::{Case, Comparison};

/// What is known about the files before a rollback or a restore.
///
/// The files are judged twice. While the database runs, the stop in the writer's trial stands in for the
/// real one: `now` is what that trial left, and the target runs on those files. That stop has already emptied
/// the logs, so only their names identify them, and `target_reads_less` is always false. After the real
/// stop, each binary runs alone on the files that the target will start on.
pub(crate) struct Rollback<'a> {
    /// The files after the writer has exited.
    pub now: &'a OtherFiles,
    /// The files in the copy: the one that was saved when the target last ran, or the one that the
    /// operator restores.
    pub copy: &'a OtherFiles,
    /// Listings of what the new release wrote before any client reached it, in its trial or at its real
    /// start. Content that is in none of these listings counts as written by clients.
    pub baselines: Vec<&'a OtherFiles>,
    /// The files after the writer's trial. `None` if there was no such trial.
    pub after_writer: Option<&'a OtherFiles>,
    /// The files after the target's trial. `None` if there was no such trial.
    pub after_target: Option<&'a OtherFiles>,
    /// The target is another binary than the writer.
    pub changes_binary: bool,
    /// The start restores some of the known models from `copy`.
    pub restores_models: bool,
    /// The target counts fewer records in `now` than the writer does.
    pub target_reads_less: bool,
}

/// Why a rollback loses data in a file, and so needs the operator's consent.
///
/// An `Unreadable` or `Mismatched` file is restored from the copy. A restore replaces a whole entry, so
/// it also reverts every other file in that entry. The host saves the replaced files first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Risk {
    /// The target ignores the file, so its data is unavailable after the rollback. The file stays in
    /// place, and a later update can read it again.
    Hidden,
    /// The target cannot use the file as it is, so it is restored from the copy. An ignored log is
    /// restored too, because a later update would replay it over newer data.
    Unreadable,
    /// The file is a log, and some models are restored from the copy. The current log does not match
    /// those older models, so the log is restored from the copy too.
    Mismatched,
}

/// Returns the files that have content in `before`, and that are gone or have lost nearly all of it in
/// `after`. A file is exempt if it is named like a log (`wal/1`) or like diagnostic output (`server.log`).
pub(crate) fn collapsed(before: &OtherFiles, after: &OtherFiles) -> Vec<String> {
    // A release may apply a log to the models and then empty it. That is no loss, and the record counts
    // would show if the release had dropped the log instead.
    let mut paths = emptied(before, after);
    paths.retain(|path| !has_wal_name(path) && !is_text_log(path));
    paths.into_iter().map(str::to_owned).collect()
}

/// Returns the entries that have content.
pub(crate) fn filled_entries(files: &OtherFiles) -> BTreeSet<String> {
    filled(files)
        .map(|(path, _)| entry_of(path).to_owned())
        .collect()
}

impl Rollback<'_> {
    /// Returns the files that `risks` must judge: those whose content the copy lacks and, if models are
    /// restored, the logs whose content only the copy has.
    ///
    /// Paths that differ only in digits, such as `wal/1` and `wal/2`, count as the same file. Files are
    /// compared by a summary (`Measure`), because a save can write equal data as different bytes. It misses:
    ///
    /// - In JSON: renamed keys, swapped values, and new values of floats or of the outermost object's scalars.
    /// - In other files: a change that keeps the length, the first byte and the sum of the bytes (or the
    ///   modification time, if the file is too large to read). In a mere header, any change of equal length.
    ///
    /// Unless such a change lowers a record count, it goes unseen, and survives only in the copy that the
    /// host makes before the start.
    pub(crate) fn suspects(&self) -> BTreeSet<&str> {
        let mut paths = gained(self.now, &[self.copy]);
        // `is_common` marks a file that does not depend on the release: every version reads it, or
        // another Unix user owns it. A rollback does not affect such a file.
        paths.retain(|path| !self.now[*path].is_common);
        if self.restores_models {
            // The models in the copy are incomplete without the log that was saved with them.
            let saved = gained(self.copy, &[self.now]);
            paths.extend(saved.into_iter().filter(|path| has_wal_name(path)));
        }
        paths
    }

    /// Returns the files that need consent.
    pub(crate) fn risks(&self) -> BTreeMap<String, Risk> {
        let comparison = Comparison::of(self);
        let mut risks = BTreeMap::new();
        for path in self.suspects() {
            let risk = match comparison.case(path) {
                Case::Renamed => {
                    let old_names = comparison.old_names(path).iter().cloned();
                    risks.extend(old_names.map(|name| (name, Risk::Unreadable)));
                    Risk::Unreadable
                }
                Case::IgnoredModel => Risk::Hidden,
                Case::IgnoredPossibleLog | Case::UnappliedLog | Case::Destroyed => Risk::Unreadable,
                Case::LogOfRestoredModels => Risk::Mismatched,
                Case::Safe => continue,
            };
            risks.insert(path.to_owned(), risk);
        }
        risks
    }

    /// Whether restoring `paths` from the copy brings back a log that holds records. The next start
    /// replays that log over every model, and so overwrites newer values in the models that were not
    /// restored.
    pub(crate) fn revives_log(&self, paths: &[String]) -> bool {
        let comparison = Comparison::of(self);
        let is_restored = |path: &str| paths.iter().any(|it| entry_of(it) == entry_of(path));
        filled(self.copy).any(|(path, _)| is_restored(path) && comparison.is_log(path))
    }

    /// Returns the *safe* entries: those that have content after the writer's trial, and in which the target
    /// will not ignore later writes. Valid only if `risks` returns nothing.
    ///
    /// For example, both binaries open `graph/` in the rehearsal, and clients then change `graph/1`. The entry
    /// is safe, so the caller need not repeat both trials while the node is down. It still repeats them for a
    /// suspect that is outside the safe entries, or is named like a log.
    ///
    /// This shortcut misses a loss if the target empties a file that it kept in its trial. It also misses a
    /// log with an unusual name whose entry is not empty after a stop, for example because it keeps a header.
    pub(crate) fn safe_entries(&self) -> BTreeSet<String> {
        let comparison = Comparison::of(self);
        let mut entries = self.after_writer.map(filled_entries).unwrap_or_default();
        entries.retain(|entry| comparison.is_safe_entry(entry));
        entries
    }
}
