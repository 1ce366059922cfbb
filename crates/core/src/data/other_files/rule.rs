//! Decides which files an update or a rollback would lose, from listings of the files.

use std::collections::{BTreeMap, BTreeSet};

use super::content::Measure;
use super::{OtherFile, OtherFiles, entry_of};

/// The directory names and extensions that identify a log without a trial.
const LOG_NAMES: [&str; 5] = ["oplog", "wal", "redo", "journal", "aof"];

/// What is known about the files before a rollback or a restore.
pub struct Rollback<'a> {
    /// The files after the current binary has exited.
    pub now: &'a OtherFiles,
    /// The files in the target's own copy, or in the one that is restored.
    pub copy: &'a OtherFiles,
    /// What the new release wrote before it served.
    pub baselines: Vec<&'a OtherFiles>,
    /// What a start and a clean stop of the current binary leave of `now`, if that is known.
    pub after_writer: Option<&'a OtherFiles>,
    /// The same for the target.
    pub after_target: Option<&'a OtherFiles>,
    pub changes_binary: bool,
    /// Single models return to the state of `copy`.
    pub restores_models: bool,
    /// The target counts fewer records in `now` than the current binary does.
    pub target_reads_less: bool,
}

/// Why a file needs consent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Risk {
    /// The target ignores the file. It stays in place for the next update.
    Hidden,
    /// The target cannot use the file as it is, and it returns to the state of the copy. A log that
    /// stayed would be replayed over newer data after the next update.
    Unreadable,
    /// The file is a log that does not belong to the restored models. It is restored with them.
    Mismatched,
}

/// Returns the files that have content in `before`, and that are gone or have collapsed in `after`.
pub fn collapsed(before: &OtherFiles, after: &OtherFiles) -> Vec<String> {
    // A release may apply a log and then empty it. The models' counts show whether it did.
    let mut paths = emptied(before, after);
    paths.retain(|path| !has_log_name(path) && !is_text_log(path));
    paths.into_iter().cloned().collect()
}

/// Returns the entries that have content.
pub fn filled_entries(files: &OtherFiles) -> BTreeSet<String> {
    filled(files)
        .map(|(path, _)| entry_of(path).to_owned())
        .collect()
}

impl Rollback<'_> {
    /// Returns the files that differ from the copy in a way that may matter.
    pub fn suspects(&self) -> BTreeSet<&String> {
        let mut paths = gained(self.now, &[self.copy]);
        paths.retain(|path| !self.now[*path].is_common);
        if self.restores_models {
            // The copy's models are incomplete without its log.
            let saved = gained(self.copy, &[self.now]);
            paths.extend(saved.into_iter().filter(|path| has_log_name(path)));
        }
        paths
    }

    /// Returns the files that need consent.
    pub fn risks(&self) -> BTreeMap<String, Risk> {
        let written = gained(self.now, &self.baselines);
        let consumed = self
            .after_writer
            .or(self.after_target)
            .map(|after| emptied(self.now, after));
        let control = self.after_writer.unwrap_or(self.now);
        let destroyed = self
            .after_target
            .map(|after| BTreeSet::from_iter(collapsed(control, after)));
        let [by_writer, by_target] =
            [self.after_writer, self.after_target].map(|it| used_entries(self.now, it?));
        let (old_entries, introduced) = (filled_entries(self.copy), self.introduced());
        let mut renamed = BTreeMap::<_, Vec<_>>::new();
        for (path, _) in filled(self.copy).filter(|(path, _)| !self.now.contains_key(*path)) {
            renamed.entry(family(path)).or_default().push(path);
        }

        let mut risks = BTreeMap::new();
        for path in self.suspects() {
            let entry = entry_of(path);
            let [writer_uses, target_uses] =
                [&by_writer, &by_target].map(|it| Some(it.as_ref()?.contains(entry)));
            // An operator's file is no release's data.
            let is_of_release =
                introduced.contains(entry) || writer_uses.unwrap_or(!old_entries.contains(entry));
            let is_unused = [writer_uses, target_uses] == [Some(false); 2];
            let is_log = has_log_name(path) && (is_of_release || !is_unused)
                || consumed.as_ref().is_some_and(|it| it.contains(path));
            let is_ignored = self.changes_binary
                && !target_uses.unwrap_or(old_entries.contains(entry))
                && (is_of_release || is_log && writer_uses.is_none());
            let is_written = written.contains(path);
            let old_names = renamed.get(&family(path)).filter(|_| is_ignored && !is_log);

            let risk = if let Some(old_names) = old_names {
                risks.extend(old_names.iter().map(|it| ((*it).clone(), Risk::Unreadable)));
                Risk::Unreadable
            } else if is_ignored && is_written && !is_log && self.after_writer.is_some() {
                Risk::Hidden
            } else if is_written && (is_ignored || is_log && self.target_reads_less)
                || destroyed.as_ref().is_some_and(|it| it.contains(path))
            {
                Risk::Unreadable
            } else if is_log && self.restores_models && (is_written || old_entries.contains(entry))
            {
                Risk::Mismatched
            } else {
                continue;
            };
            risks.insert(path.clone(), risk);
        }
        risks
    }

    /// Returns the entries that stay safe whatever clients add, provided that there are no risks now.
    pub fn safe_entries(&self) -> BTreeSet<String> {
        let used = [self.after_writer, self.after_target].map(|it| used_entries(self.now, it?));
        let (Some(stopped), [Some(by_writer), Some(by_target)]) = (self.after_writer, used) else {
            return BTreeSet::new();
        };
        let of_release = &by_writer | &self.introduced();
        let mut entries = filled_entries(stopped);
        entries.retain(|it| by_target.contains(it.as_str()) || !of_release.contains(it.as_str()));
        entries
    }

    /// Returns the entries that the new release was seen to create or open before it served.
    fn introduced(&self) -> BTreeSet<&str> {
        let old: BTreeSet<&str> = self.copy.keys().map(|path| entry_of(path)).collect();
        let files = self.baselines.iter().copied().flatten();
        let own =
            files.filter(|(path, file)| file.was_opened.unwrap_or(!old.contains(entry_of(path))));
        own.map(|(path, _)| entry_of(path)).collect()
    }
}

fn filled(files: &OtherFiles) -> impl Iterator<Item = (&String, &OtherFile)> {
    files.iter().filter(|(_, file)| !file.content.is_empty())
}

/// Returns the files whose content is in none of the earlier listings.
fn gained<'a>(files: &'a OtherFiles, earlier: &[&OtherFiles]) -> BTreeSet<&'a String> {
    let key = |(path, file): (&String, &OtherFile)| (without_digits(path), file.content.measure);
    let known: BTreeSet<(String, Measure)> = earlier.iter().copied().flatten().map(key).collect();
    filled(files)
        .filter(|it| !known.contains(&key(*it)))
        .map(|(path, _)| path)
        .collect()
}

/// Returns the files of `before` whose content is neither in place nor under a similar new name.
fn emptied<'a>(before: &'a OtherFiles, after: &OtherFiles) -> BTreeSet<&'a String> {
    let mut successors = BTreeMap::<_, Vec<_>>::new();
    for (path, file) in filled(after).filter(|(path, _)| !before.contains_key(*path)) {
        successors
            .entry(family(path))
            .or_default()
            .push((path, file.content));
    }
    let is_kept = |path: &String, file: &OtherFile| match after.get(path) {
        Some(later) => !file.content.collapses_to(later.content),
        None => successors
            .get(&family(path))
            .into_iter()
            .flatten()
            .any(|(name, content)| {
                // A binary that cannot read a file may rename it, for example to `NAME.corrupt`.
                let is_set_aside = name.starts_with(path) && *content == file.content;
                !is_set_aside && !file.content.collapses_to(*content)
            }),
    };
    filled(before)
        .filter(|(path, file)| !is_kept(path, file))
        .map(|(path, _)| path)
        .collect()
}

/// Returns the entries that a trial's binary opened or deleted files in, if that is known.
fn used_entries<'a>(before: &'a OtherFiles, after: &'a OtherFiles) -> Option<BTreeSet<&'a str>> {
    let deleted = before.keys().filter(|path| !after.contains_key(*path));
    let mut entries: BTreeSet<&str> = deleted.map(|path| entry_of(path)).collect();
    for (path, file) in after {
        entries.extend(file.was_opened?.then(|| entry_of(path)));
    }
    Some(entries)
}

/// Whether the path looks like diagnostic output, which is rotated or truncated at any time.
fn is_text_log(path: &str) -> bool {
    entry_of(path)
        .split('.')
        .any(|it| it == "log" || it == "logs")
}

pub fn has_log_name(path: &str) -> bool {
    let extension = path.rsplit('.').next();
    path.split('/')
        .chain(extension)
        .any(|name| LOG_NAMES.contains(&name))
}

/// Returns what stays of a path when the file gets another number or extension.
fn family(path: &str) -> String {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = name.split('.').find(|it| !it.is_empty()).unwrap_or(name);
    without_digits(&format!("{directory}/{stem}"))
}

fn without_digits(path: &str) -> String {
    path.replace(|it: char| it.is_ascii_digit(), "")
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn rollback_needs_consent_only_for_content_that_the_target_would_miss() {
        // The copy | the baseline | now | after the writer | after the target | flags. `?` is unknown.
        for (case, expected) in [
            ("| !m=[] | m=[1] | !m=[1] | m=[1] |", Some(Hidden)),
            ("| | m=[1] | !m=[1] | m=[1] |", Some(Hidden)),
            ("| !m=[1] | m=[2] | !m=[2] | m=[2] |", Some(Hidden)),
            (r#"| | m={"items":{},"clock":1} | ? | ? |"#, None),
            ("| !m=N*170 | m=N*170 | ? | ? |", None),
            ("| !m=[1,2] | m=[2,1] | ? | ? |", None),
            (r#"| !m={"at":9} | m={"at":10} | ? | ? |"#, None),
            // An earlier rollback left the file behind.
            ("m=[1] | !m=[1] | m=[1,2] | ? | m=[1,2] |", Some(Unreadable)),
            // Both binaries have the model.
            ("m=[] | !m=[] | m=[1] | !m=[1] | !m=[1] |", None),
            (
                "m=[1] | !m=N*60 | m=N*60 | !m=N*60 | !m=[] |",
                Some(Unreadable),
            ),
            (
                "m=[1] | !m.z=N | m.z=N | !m.z=N | m.z=N |",
                Some(Unreadable),
            ),
            // No release owns the file.
            ("| | notes=x | notes=x | notes=x |", None),
            (
                "db.log=x | db.log=x | db.log=xx | ? | db.log=xx | restores",
                None,
            ),
            ("| | journal/a=x | journal/a=x | journal/a=x | less", None),
            (
                "| | journal/a=x | journal/a=x | journal/a=x | restores",
                None,
            ),
            ("| | settings=[1] | ? | ? |", None),
            // Logs.
            ("| !oplog/1= | oplog/2= | ? | ? | restores", None),
            ("| !oplog/1=head | oplog/2=head | ? | ? | restores", None),
            (
                "| !oplog/1= | oplog/2=x | ? | oplog/2=x |",
                Some(Unreadable),
            ),
            ("| !q= | q=x | !q= | q=x |", Some(Unreadable)),
            ("q= | !q= | q=x | !q= | !q= |", None),
            ("q= | !q= | q=x | !q= | !q= | less", Some(Unreadable)),
            ("q= | !q= | q=x | !q= | !q= | restores", Some(Mismatched)),
            ("oplog/1= | | oplog/2=x | ? | !oplog/3= |", None),
            (
                "oplog/1=x | | oplog/2= | ? | ? | restores",
                Some(Mismatched),
            ),
        ] {
            let columns: Vec<&str> = case.split('|').map(str::trim).collect();
            let [copy, baseline, now] = [0, 1, 2].map(|it| files(columns[it]));
            let [writer, target] =
                [3, 4].map(|it| (columns[it] != "?").then(|| files(columns[it])));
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
            assert_eq!(rollback.risks().into_values().next(), expected, "{case}");
        }
    }
}
