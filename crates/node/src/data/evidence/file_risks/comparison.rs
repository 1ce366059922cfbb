//! Classifies each file that differs between the current files and the copy from before the update, to show
//! what a rollback would do to it. The writer is the new release, and the target is the old binary.
//!
//! The evidence is what each binary opened, emptied or deleted in its trial. For example, clients have
//! written to `graph/1`, which the writer opens and the target does not. If the writer's restart leaves the
//! file as it is, it holds a model that the target ignores. If the restart empties it, it is a write-ahead
//! log (a *log*).
//!
//! Use is judged by *entry*, the file or directory at the top of the data directory: here, `graph`.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::data::{
    emptied, entry_of, family, filled, gained, has_wal_name, used_entries,
};

use super::{Rollback, collapsed, filled_entries};

/// What a rollback does to a file. The first case that applies is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Case {
    /// The new release has renamed a file of the copy, and the target ignores the new name. This case is
    /// tested first, because no other case brings back the file under its old name. It does not apply to
    /// a log.
    Renamed,
    /// Clients have written to the file and the target ignores it. The writer's trial shows that it is
    /// not a log, so it holds a model that the target does not know.
    IgnoredModel,
    /// Clients have written to the file and the target ignores it. It is a log, or no trial rules that
    /// out.
    IgnoredPossibleLog,
    /// The file is a log with client writes. The target counts fewer records than the writer, so it has
    /// presumably not applied the log.
    UnappliedLog,
    /// The target deleted or emptied the file in its trial.
    Destroyed,
    /// The file is a log that has content, now or in the copy, and some models are restored from the
    /// copy.
    LogOfRestoredModels,
    /// None of the above: nothing shows that the target loses the file, or would replay it over a
    /// restored model.
    Safe,
}

/// Whether a binary opened or deleted a file of an entry in its trial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Usage {
    Used,
    Unused,
    /// There was no trial, or it could not observe which files were opened.
    Untried,
}

impl Usage {
    fn of(path: &str, used_entries: Option<&BTreeSet<&str>>) -> Self {
        match used_entries {
            Some(entries) if entries.contains(entry_of(path)) => Self::Used,
            Some(_) => Self::Unused,
            None => Self::Untried,
        }
    }
}

/// The differences between the listings of a `Rollback`, computed once for all files.
pub(super) struct Comparison<'a> {
    rollback: &'a Rollback<'a>,
    /// The files with content that the new release did not write before it served.
    written_by_clients: BTreeSet<&'a str>,
    /// The files that a start and a clean stop empty, as they do a log. `None` without a trial.
    consumed: Option<BTreeSet<&'a str>>,
    /// The files that have `collapsed` in the target's trial, but not in the writer's. `None` without a
    /// trial of the target.
    destroyed: Option<BTreeSet<String>>,
    /// The files of the copy that no longer exist, grouped by `family`: their path without digits and
    /// extension. A new file of the same family may be such a file under a new name.
    vanished: BTreeMap<String, Vec<String>>,
    /// The entries that the writer used in its trial. `None` if unknown.
    used_by_writer: Option<BTreeSet<&'a str>>,
    /// The entries that the target used in its trial. `None` if unknown.
    used_by_target: Option<BTreeSet<&'a str>>,
    /// The entries that have content in the copy.
    copy_entries: BTreeSet<String>,
    /// The entries that the new release created or opened before it served clients.
    introduced_entries: BTreeSet<&'a str>,
}

impl<'a> Comparison<'a> {
    pub(super) fn of(rollback: &'a Rollback<'a>) -> Self {
        let Rollback {
            now,
            copy,
            after_writer,
            after_target,
            ..
        } = *rollback;
        // A file that the writer's own trial empties is not the target's fault. Without that trial, every
        // file that the target empties counts against the target.
        let kept_by_writer = after_writer.unwrap_or(now);
        let mut vanished = BTreeMap::<_, Vec<_>>::new();
        for (path, _) in filled(copy).filter(|(path, _)| !now.contains_key(*path)) {
            vanished.entry(family(path)).or_default().push(path.clone());
        }
        Self {
            rollback,
            written_by_clients: gained(now, &rollback.baselines),
            // The writer's trial shows best which files are logs. Without it, a file that the target
            // empties may be a log too. Whether the target applied such a log or dropped it shows
            // only in the record counts: see `Case::UnappliedLog`.
            consumed: after_writer.or(after_target).map(|it| emptied(now, it)),
            destroyed: after_target.map(|it| BTreeSet::from_iter(collapsed(kept_by_writer, it))),
            vanished,
            used_by_writer: after_writer.and_then(|it| used_entries(now, it)),
            used_by_target: after_target.and_then(|it| used_entries(now, it)),
            copy_entries: filled_entries(copy),
            introduced_entries: introduced_entries(rollback),
        }
    }

    /// Classifies one of the `Rollback::suspects`.
    pub(super) fn case(&self, path: &str) -> Case {
        let is_log = self.is_log(path);
        let is_ignored = self.is_ignored(path);
        let has_writes = self.written_by_clients.contains(path);
        let has_content = has_writes || self.copy_has_entry_of(path);
        let replaces_old_file = !self.old_names(path).is_empty();
        let is_proven_model = !is_log && self.rollback.after_writer.is_some();
        if is_ignored && !is_log && replaces_old_file {
            Case::Renamed
        } else if has_writes && is_ignored && is_proven_model {
            Case::IgnoredModel
        } else if has_writes && is_ignored {
            Case::IgnoredPossibleLog
        } else if has_writes && is_log && self.rollback.target_reads_less {
            Case::UnappliedLog
        } else if self.destroyed.as_ref().is_some_and(|it| it.contains(path)) {
            Case::Destroyed
        } else if is_log && self.rollback.restores_models && has_content {
            Case::LogOfRestoredModels
        } else {
            Case::Safe
        }
    }

    /// Returns the vanished files of the copy that the new release may have renamed to `path`.
    pub(super) fn old_names(&self, path: &str) -> &[String] {
        self.vanished.get(&family(path)).map_or(&[], Vec::as_slice)
    }

    /// Whether the target will not ignore what clients write to `entry`: either the target uses the entry,
    /// or the new release does not. No entry is safe if either binary's trial is missing.
    pub(super) fn is_safe_entry(&self, entry: &str) -> bool {
        let (Some(by_writer), Some(by_target)) = (&self.used_by_writer, &self.used_by_target)
        else {
            return false;
        };
        let release_uses = by_writer.contains(entry) || self.introduced_entries.contains(entry);
        by_target.contains(entry) || !release_uses
    }

    /// Whether the file is treated as a write-ahead log: either a restart empties it, or it is named like
    /// a log and one of the binaries may use it. Even a `server.log` counts if a restart empties it, because
    /// its name does not prove that it holds no records.
    pub(super) fn is_log(&self, path: &str) -> bool {
        let is_consumed = self.consumed.as_ref().is_some_and(|it| it.contains(path));
        // If neither binary uses the entry, the file is an operator's and not a log, whatever its name.
        let is_foreign = !self.introduced_entries.contains(entry_of(path))
            && Usage::of(path, self.used_by_writer.as_ref()) == Usage::Unused
            && Usage::of(path, self.used_by_target.as_ref()) == Usage::Unused;
        is_consumed || (has_wal_name(path) && !is_foreign)
    }

    /// Whether the writer needs the file, and the target is another binary that does not use it.
    fn is_ignored(&self, path: &str) -> bool {
        let writer_needs = match Usage::of(path, self.used_by_writer.as_ref()) {
            // The writer used the entry before it served clients, which a later trial cannot refute.
            _ if self.introduced_entries.contains(entry_of(path)) => true,
            Usage::Used => true,
            Usage::Unused => false,
            // Without a trial, assume that the writer needs every log, and every entry that has
            // appeared since the update.
            Usage::Untried => self.is_log(path) || !self.copy_has_entry_of(path),
        };
        let target_uses = match Usage::of(path, self.used_by_target.as_ref()) {
            Usage::Used => true,
            Usage::Unused => false,
            // Without a trial, assume that the target knows only the entries in the copy, which holds
            // the files as the target left them.
            Usage::Untried => self.copy_has_entry_of(path),
        };
        self.rollback.changes_binary && writer_needs && !target_uses
    }

    /// Whether the copy has content in the file's top-level entry, under any file name.
    fn copy_has_entry_of(&self, path: &str) -> bool {
        self.copy_entries.contains(entry_of(path))
    }
}

/// Returns the entries that the new release was seen to create or open before it served.
///
/// These entries count as used by the new release even if a later trial does not open them. If the host
/// could not observe which files were opened, an entry counts as introduced if the copy lacks it.
fn introduced_entries<'a>(rollback: &Rollback<'a>) -> BTreeSet<&'a str> {
    let old: BTreeSet<&str> = rollback.copy.keys().map(|path| entry_of(path)).collect();
    let mut introduced = BTreeSet::new();
    for (path, file) in rollback.baselines.iter().copied().flatten() {
        let entry = entry_of(path);
        if file.was_opened.unwrap_or(!old.contains(entry)) {
            introduced.insert(entry);
        }
    }
    introduced
}
