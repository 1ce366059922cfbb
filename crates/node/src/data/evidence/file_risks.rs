//! Decides whether an update or a rollback would lose files whose records the host cannot count.
//!
//! The host counts the records of the *models* (kinds of data) that it knows. A later release may add a
//! model or a write-ahead log, and those can be judged only from listings of the files (`OtherFiles`).
//! This file has two entry points, and a loss that either finds needs the operator's consent:
//!
//! - For an update, `collapsed` returns the files that the new release deletes or empties.
//! - For a rollback, `Rollback::risks` returns the files whose data the old binary would lose.
//!
//! | Term | Meaning |
//! |---|---|
//! | Writer | The binary that wrote the current files. In a rollback, it is the new release |
//! | Target | The binary to start |
//! | Trial | A start and a clean stop of a binary on a scratch copy. It also records which files were opened |
//! | The copy | The data directory as it was saved before the update |
//! | Entry | A file or directory at the top of the data directory. A binary that opens `wal/1` uses the whole entry `wal` |
//! | Log | A write-ahead log, whose records a start applies to the models |
//! | Suspect | A file that differs between the copy and the current files, so a rollback must judge it |
//!
//! The code has three different tests for a log:
//!
//! | Test | The file |
//! |---|---|
//! | `has_wal_name` | Is named like a write-ahead log, such as `wal/1` or `data.aof` |
//! | `Comparison::is_log` | Is treated as a write-ahead log: a restart empties it, or it `has_wal_name` and one of the binaries may use it |
//! | `is_text_log` | Is named like diagnostic output, such as `server.log`. It never counts as `collapsed` |
//!
//! `is_log` wins over `is_text_log`: a `server.log` that a restart empties is treated as a write-ahead
//! log, because its name does not prove that it holds no records.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::data::{
    OtherFiles, emptied, entry_of, family, filled, gained, has_wal_name, is_text_log, used_entries,
};

/// What is known about the files before a rollback or a restore.
///
/// The caller, `decision::other_files`, judges the files while the database runs, and again once it has
/// stopped. It fills in this struct differently in the two cases:
///
/// | The database | `now` | Trials |
/// |---|---|---|
/// | Is running | The files after the writer's trial, whose stop stands in for the real one | The target runs on the files that the writer's trial left |
/// | Is stopped | The files that the target will start on | Each binary runs alone on `now` |
///
/// The first case shows less. Its `now` is taken after a stop has already emptied the logs, so a log can
/// be recognized only by its name, and `target_reads_less` is always false. That is why
/// `Step::check_after_stop` judges the files again after the real stop.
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

/// What a rollback does to a suspect file. The first case that applies is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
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

/// Returns the files that have content in `before`, and that are gone or have lost nearly all of it in
/// `after`. A file is exempt if it `has_wal_name` or `is_text_log`.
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
    /// Files are compared by a summary of their content (`Measure`), because a save can write equal data
    /// as different bytes. Paths that differ only in digits, such as `wal/1` and `wal/2`, count as the
    /// same file. The summary misses these changes:
    ///
    /// - In JSON: renamed keys, swapped values, and new values of floats or of the outermost object's scalars.
    /// - In other files: a change that keeps the length, the first byte and the sum of the bytes. In a
    ///   file as small as a header, any change that keeps the length.
    /// - In a file too large to read: a change that keeps the length, the first byte and the
    ///   modification time.
    ///
    /// No later check finds such a change, unless it lowers a record count after the start. The host
    /// copies the live files before every start, so an operator can recover the change until that copy
    /// expires.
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
                    let old_names = comparison.vanished[&family(path)].iter().cloned();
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

    /// Returns the *safe* entries: those in which the target will not ignore anything that clients write
    /// from now on. The caller computes them while the database runs, to avoid repeating both trials
    /// after its stop. The result is valid only if `risks` returns nothing.
    ///
    /// New data is lost in this way only in an entry that the new release uses and the target does not.
    /// An entry is therefore safe if the target uses it, or if the new release does not. An entry that is
    /// empty after the writer's trial is never safe, and no entry is safe if either binary's trial is
    /// missing.
    ///
    /// After the stop, the caller skips `risks` if every suspect is in a safe entry and none
    /// `has_wal_name`. That shortens the downtime, and rests on two assumptions:
    ///
    /// - The target treats later content as it treated the content in its trial, so no file becomes
    ///   `Destroyed`.
    /// - A safe entry holds no log whose name `has_wal_name` fails to recognize. The writer's stop
    ///   normally empties such a log, which leaves its entry empty and so not safe. The assumption fails
    ///   if the log keeps a header, or shares its entry with other content.
    ///
    /// If either assumption is wrong, the loss goes unseen, like the changes that `suspects` misses.
    pub(crate) fn safe_entries(&self) -> BTreeSet<String> {
        let comparison = Comparison::of(self);
        let (Some(used_by_writer), Some(used_by_target)) =
            (comparison.used_by_writer, comparison.used_by_target)
        else {
            return BTreeSet::new();
        };
        let used_by_release = &used_by_writer | &comparison.introduced_entries;
        let mut entries = self.after_writer.map(filled_entries).unwrap_or_default();
        entries.retain(|entry| {
            used_by_target.contains(entry.as_str()) || !used_by_release.contains(entry.as_str())
        });
        entries
    }

    /// Returns the entries that the new release was seen to create or open before it served.
    ///
    /// These entries count as used by the new release even if a later trial does not open them. If the
    /// host could not observe which files were opened, an entry counts as introduced if the copy lacks
    /// it.
    fn introduced(&self) -> BTreeSet<&str> {
        let old: BTreeSet<&str> = self.copy.keys().map(|path| entry_of(path)).collect();
        let mut introduced = BTreeSet::new();
        for (path, file) in self.baselines.iter().copied().flatten() {
            let entry = entry_of(path);
            if file.was_opened.unwrap_or(!old.contains(entry)) {
                introduced.insert(entry);
            }
        }
        introduced
    }
}

/// The differences between the listings of a `Rollback`, computed once for all files.
struct Comparison<'a> {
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
    fn of(rollback: &'a Rollback<'a>) -> Self {
        let (now, copy) = (rollback.now, rollback.copy);
        let (after_writer, after_target) = (rollback.after_writer, rollback.after_target);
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
            introduced_entries: rollback.introduced(),
        }
    }

    /// Classifies one of the `Rollback::suspects`.
    fn case(&self, path: &str) -> Case {
        let is_log = self.is_log(path);
        let is_ignored = self.is_ignored(path);
        let has_writes = self.written_by_clients.contains(path);
        let has_content = has_writes || self.copy_has_entry_of(path);
        let replaces_old_file = self.vanished.contains_key(&family(path));
        if is_ignored && !is_log && replaces_old_file {
            Case::Renamed
        } else if has_writes && is_ignored && !is_log && self.rollback.after_writer.is_some() {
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

    /// Whether the file is treated as a write-ahead log: either a restart empties it, or it is named like
    /// a log and one of the binaries may use it.
    fn is_log(&self, path: &str) -> bool {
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

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::other_files::OtherFile;

    use super::Risk::{Hidden, Mismatched, Unreadable};
    use super::*;

    /// Parses `PATH=TEXT …`. `x*9` repeats a text, and `!PATH` is a file that the binary opened.
    fn files(text: &str) -> OtherFiles {
        let file = |word: &str| {
            let (path, text) = word.split_once('=').unwrap();
            let (text, times) = text.split_once('*').unwrap_or((text, "1"));
            let file = OtherFile {
                was_opened: Some(path.starts_with('!')),
                is_common: path.ends_with("settings"),
                ..OtherFile::of(text.repeat(times.parse().unwrap()).as_bytes())
            };
            (path.trim_start_matches('!').to_owned(), file)
        };
        text.split_whitespace().map(file).collect()
    }

    #[test]
    fn update_loses_only_files_that_vanish_or_collapse() {
        for (after_old, after_new, is_lost) in [
            ("m=[1]", "", true),
            ("m=[1]", r#"m={"items":[]}"#, true),
            (r#"m={"v":1,"items":[7]}"#, r#"m={"v":2,"items":[]}"#, true),
            ("m=N*200", r#"m={"v":2,"items":[]}"#, true),
            ("m=N*200", "m=\0*200", true),
            ("m=N*200", "m=Z*20", true),
            ("m=N*9000", "m=N*170", true),
            ("d/a=[1] d/b=[2]", "d/a=[1]", true),
            ("m=N*200", "m.corrupt=N*200", true),
            ("m=[1] m.bak=[1]", "m.bak=[1]", true),
            (r#"m={"items":[]}"#, "", false),
            ("queues/1.log=x", "", true),
            ("db.log=x*90", "db.log=", false),
            ("m=[1,2]", "m=[2,1]", false),
            ("m=x*90000", "m=N*170", false),
            ("m.json=x*900", "m.json.zst=N*60", false),
            ("d/1.seg=x*90 d/2.seg=x*90", "d/3.seg=x*150", false),
            ("oplog/1.log=x*90", "oplog/2.log=", false),
        ] {
            let lost = collapsed(&files(after_old), &files(after_new));
            assert_eq!(!lost.is_empty(), is_lost, "{after_old} -> {after_new}");
        }
    }

    /// Returns the first case and the first risk of a row with these columns:
    ///
    /// `copy | baseline | now | after_writer | after_target | flag`
    ///
    /// The first five are listings of `Rollback`, as `files` parses them. A blank has no files, and `?`
    /// had no trial. The flag `restores` sets `restores_models`, and `less` sets `target_reads_less`.
    fn judge(row: &str) -> (Option<Case>, Option<Risk>) {
        let columns: Vec<&str> = row.split('|').map(str::trim).collect();
        let [copy, baseline, now] = [0, 1, 2].map(|it| files(columns[it]));
        let [writer, target] = [3, 4].map(|it| (columns[it] != "?").then(|| files(columns[it])));
        let rollback = Rollback {
            now: &now,
            copy: &copy,
            baselines: vec![&baseline],
            after_writer: writer.as_ref(),
            after_target: target.as_ref(),
            changes_binary: true,
            restores_models: columns[5] == "restores",
            target_reads_less: columns[5] == "less",
        };
        let suspect = rollback.suspects().pop_first();
        let case = suspect.map(|path| Comparison::of(&rollback).case(path));
        (case, rollback.risks().into_values().next())
    }

    #[test]
    fn rollback_needs_consent_only_for_content_that_the_target_would_miss() {
        for (name, row, expected) in [
            (
                "new model with client writes",
                "| !m=[] | m=[1] | !m=[1] | m=[1] |",
                Some(Hidden),
            ),
            (
                "new model without a baseline",
                "| | m=[1] | !m=[1] | m=[1] |",
                Some(Hidden),
            ),
            (
                "new model with a changed value",
                "| !m=[1] | m=[2] | !m=[2] | m=[2] |",
                Some(Hidden),
            ),
            (
                "new model without records",
                r#"| | m={"items":{},"clock":1} | ? | ? |"#,
                None,
            ),
            (
                "unchanged since the baseline",
                "| !m=N*170 | m=N*170 | ? | ? |",
                None,
            ),
            ("only reordered", "| !m=[1,2] | m=[2,1] | ? | ? |", None),
            (
                "only a timestamp changed",
                r#"| !m={"at":9} | m={"at":10} | ? | ? |"#,
                None,
            ),
            (
                "left behind by an earlier rollback",
                "m=[1] | !m=[1] | m=[1,2] | ? | m=[1,2] |",
                Some(Unreadable),
            ),
            (
                "both binaries have the model",
                "m=[] | !m=[] | m=[1] | !m=[1] | !m=[1] |",
                None,
            ),
            (
                "emptied by the target",
                "m=[1] | !m=N*60 | m=N*60 | !m=N*60 | !m=[] |",
                Some(Unreadable),
            ),
            (
                "renamed by the new release",
                "m=[1] | !m.z=N | m.z=N | !m.z=N | m.z=N |",
                Some(Unreadable),
            ),
            (
                "operator's notes",
                "| | notes=x | notes=x | notes=x |",
                None,
            ),
            (
                "text log",
                "db.log=x | db.log=x | db.log=xx | ? | db.log=xx | restores",
                None,
            ),
            (
                "text log that a restart empties",
                "db.log=x | | db.log=xx | !db.log= | !db.log= | restores",
                Some(Mismatched),
            ),
            (
                "text log that only the target empties",
                "db.log=x | | db.log=xx | !db.log=xx | !db.log= | restores",
                None,
            ),
            (
                "operator's journal, and fewer records",
                "| | journal/a=x | journal/a=x | journal/a=x | less",
                None,
            ),
            (
                "operator's journal, and a restore",
                "| | journal/a=x | journal/a=x | journal/a=x | restores",
                None,
            ),
            ("file of every version", "| | settings=[1] | ? | ? |", None),
            (
                "empty rotated log",
                "| !oplog/1= | oplog/2= | ? | ? | restores",
                None,
            ),
            (
                "rotated log with only a header",
                "| !oplog/1=head | oplog/2=head | ? | ? | restores",
                None,
            ),
            (
                "ignored log, known by its name",
                "| !oplog/1= | oplog/2=x | ? | oplog/2=x |",
                Some(Unreadable),
            ),
            (
                "ignored log, known by being consumed",
                "| !q= | q=x | !q= | q=x |",
                Some(Unreadable),
            ),
            (
                "log that the target applies",
                "q= | !q= | q=x | !q= | !q= |",
                None,
            ),
            (
                "log that the target drops",
                "q= | !q= | q=x | !q= | !q= | less",
                Some(Unreadable),
            ),
            (
                "log that is newer than the restored models",
                "q= | !q= | q=x | !q= | !q= | restores",
                Some(Mismatched),
            ),
            (
                "log that the target applies and rotates",
                "oplog/1= | | oplog/2=x | ? | !oplog/3= |",
                None,
            ),
            (
                "log that the restored models need",
                "oplog/1=x | | oplog/2= | ? | ? | restores",
                Some(Mismatched),
            ),
        ] {
            assert_eq!(judge(row).1, expected, "{name}");
        }
    }

    #[test]
    fn first_matching_row_names_the_case() {
        for (row, expected) in [
            ("m=[1] | | m.z=N | !m.z=N | m.z=N |", Case::Renamed),
            ("| | m=[1] | !m=[1] | m=[1] |", Case::IgnoredModel),
            ("| | m=[1] | ? | m=[1] |", Case::IgnoredPossibleLog),
            ("| !q= | q=x | !q= | q=x | less", Case::IgnoredPossibleLog),
            ("q= | !q= | q=x | !q= | !q= | less", Case::UnappliedLog),
            ("m=[1] | | m=N*60 | !m=N*60 | !m=[] |", Case::Destroyed),
            (
                "q= | | q=x | !q= | !q= | restores",
                Case::LogOfRestoredModels,
            ),
            ("| | notes=x | notes=x | notes=x |", Case::Safe),
        ] {
            assert_eq!(judge(row).0, Some(expected), "{row}");
        }
    }
}
