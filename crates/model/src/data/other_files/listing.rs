//! Compares listings of files, and classifies paths by name. Numbers in names are ignored, because
//! a database renumbers its segments and logs.

use std::collections::{BTreeMap, BTreeSet};

use super::content::Measure;
use super::{OtherFile, OtherFiles, entry_of};

/// The directory names and extensions that identify a log without a trial.
const LOG_NAMES: [&str; 5] = ["oplog", "wal", "redo", "journal", "aof"];

/// Returns the files that have content.
pub fn filled(files: &OtherFiles) -> impl Iterator<Item = (&String, &OtherFile)> {
    files.iter().filter(|(_, file)| !file.content.is_empty())
}

/// Returns the files whose content is in none of the earlier listings.
pub fn gained<'a>(files: &'a OtherFiles, earlier: &[&OtherFiles]) -> BTreeSet<&'a str> {
    let key = |(path, file): (&String, &OtherFile)| (without_digits(path), file.content.measure);
    let known: BTreeSet<(String, Measure)> = earlier.iter().copied().flatten().map(key).collect();
    filled(files)
        .filter(|it| !known.contains(&key(*it)))
        .map(|(path, _)| path.as_str())
        .collect()
}

/// Returns the files of `before` whose content is neither in place nor under a similar new name.
pub fn emptied<'a>(before: &'a OtherFiles, after: &OtherFiles) -> BTreeSet<&'a str> {
    let mut successors = BTreeMap::<_, Vec<_>>::new();
    for (path, file) in filled(after).filter(|(path, _)| !before.contains_key(*path)) {
        let similar = successors.entry(family(path)).or_default();
        similar.push((path, file.content));
    }
    let is_kept = |path: &String, file: &OtherFile| {
        if let Some(later) = after.get(path) {
            return !file.content.collapses_to(later.content);
        }
        let mut similar = successors.get(&family(path)).into_iter().flatten();
        similar.any(|(name, content)| {
            // A binary that cannot read a file may rename it, for example to `NAME.corrupt`.
            let is_set_aside = name.starts_with(path) && *content == file.content;
            !is_set_aside && !file.content.collapses_to(*content)
        })
    };
    filled(before)
        .filter(|(path, file)| !is_kept(path, file))
        .map(|(path, _)| path.as_str())
        .collect()
}

/// Returns the entries that a trial's binary opened or deleted files in, if that is known.
pub fn used_entries<'a>(
    before: &'a OtherFiles,
    after: &'a OtherFiles,
) -> Option<BTreeSet<&'a str>> {
    let deleted = before.keys().filter(|path| !after.contains_key(*path));
    let mut entries: BTreeSet<&str> = deleted.map(|path| entry_of(path)).collect();
    for (path, file) in after {
        entries.extend(file.was_opened?.then(|| entry_of(path)));
    }
    Some(entries)
}

/// Whether the path looks like diagnostic output, which is rotated or truncated at any time.
pub fn is_text_log(path: &str) -> bool {
    entry_of(path)
        .split('.')
        .any(|it| it == "log" || it == "logs")
}

/// Whether the path looks like a write-ahead log.
pub fn has_wal_name(path: &str) -> bool {
    let extension = path.rsplit('.').next();
    path.split('/')
        .chain(extension)
        .any(|name| LOG_NAMES.contains(&name))
}

/// Returns what stays of a path when the file gets another number or extension.
pub fn family(path: &str) -> String {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = name.split('.').find(|it| !it.is_empty()).unwrap_or(name);
    without_digits(&format!("{directory}/{stem}"))
}

fn without_digits(path: &str) -> String {
    path.replace(|it: char| it.is_ascii_digit(), "")
}
