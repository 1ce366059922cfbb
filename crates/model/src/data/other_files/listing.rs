//! Compares listings of the *other files*: the files in the data directory whose format the host does not
//! know. It also guesses from a path whether the file is a text log or a write-ahead log.
//!
//! The host cannot count the records in these files. The data checks therefore compare two listings, to see
//! whether a binary has emptied a file, or has written content that a rollback would lose. A listing
//! (`OtherFiles`) maps each path to a summary of the file's content.
//!
//! When a file is matched with one of another name, digits are ignored, because a database renumbers its
//! segments and logs. An *entry* is the first component of a path in the data directory.

use std::collections::{BTreeMap, BTreeSet};

use super::content::{Content, Measure};
use super::{OtherFile, OtherFiles, entry_of};

/// The directory names and extensions that mark a write-ahead log.
const WAL_NAMES: [&str; 5] = ["oplog", "wal", "redo", "journal", "aof"];

/// Returns the files that have content.
pub fn filled(files: &OtherFiles) -> impl Iterator<Item = (&String, &OtherFile)> {
    files.iter().filter(|(_, file)| !file.content.is_empty())
}

/// Returns the paths in `files` that have new content. A file's content is not new if an `earlier` listing
/// has a file with the same path, ignoring digits, and the same summary of its data (`Measure`).
pub fn gained<'a>(files: &'a OtherFiles, earlier: &[&OtherFiles]) -> BTreeSet<&'a str> {
    let identity =
        |(path, file): (&String, &OtherFile)| (without_digits(path), file.content.measure);
    let earlier_files = earlier.iter().copied().flatten();
    let known: BTreeSet<(String, Measure)> = earlier_files.map(identity).collect();
    filled(files)
        .filter(|it| !known.contains(&identity(*it)))
        .map(|(path, _)| path.as_str())
        .collect()
}

/// Returns the files of `before` that have lost their content in `after`. A file has kept its content
/// in two cases:
///
/// - It still exists, and has not shrunk too much to hold its data (`collapses_to`).
/// - It is gone, but a new file of the same `family` (the same path, apart from digits and extensions) is
///   large enough to hold its data.
pub fn emptied<'a>(before: &'a OtherFiles, after: &OtherFiles) -> BTreeSet<&'a str> {
    let mut new_files_by_family = BTreeMap::<_, Vec<_>>::new();
    for (path, file) in filled(after).filter(|(path, _)| !before.contains_key(*path)) {
        let new_files = new_files_by_family.entry(family(path)).or_default();
        new_files.push((path, file.content));
    }
    let is_kept = |path: &String, file: &OtherFile| {
        if let Some(later) = after.get(path) {
            return !file.content.collapses_to(later.content);
        }
        let new_files = new_files_by_family.get(&family(path));
        new_files.is_some_and(|it| has_successor(path, file.content, it))
    };
    filled(before)
        .filter(|(path, file)| !is_kept(path, file))
        .map(|(path, _)| path.as_str())
        .collect()
}

/// Whether one of `new_files` may have taken over the `content` of the file that is gone from `path`.
fn has_successor(path: &str, content: Content, new_files: &[(&String, Content)]) -> bool {
    new_files.iter().any(|&(new_path, new_content)| {
        // A binary that cannot read a file may rename it, for example to `NAME.corrupt`. The bytes
        // then still exist, but the database has lost the data.
        let is_set_aside = new_path.starts_with(path) && new_content == content;
        !is_set_aside && !content.collapses_to(new_content)
    })
}

/// Returns the entries in which a binary opened or deleted a file. `before` and `after` are the
/// listings from before and after a test run of that binary. Returns `None` if any file in `after` has
/// no record of whether it was opened.
pub fn used_entries<'a>(
    before: &'a OtherFiles,
    after: &'a OtherFiles,
) -> Option<BTreeSet<&'a str>> {
    let deleted = before.keys().filter(|path| !after.contains_key(*path));
    let mut entries: BTreeSet<&str> = deleted.map(|path| entry_of(path)).collect();
    for (path, file) in after {
        let was_opened = file.was_opened?;
        if was_opened {
            entries.insert(entry_of(path));
        }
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
        .any(|name| WAL_NAMES.contains(&name))
}

/// Returns a path without its digits and extensions, so that a renumbered or converted file has the
/// same family. For example, `wal/seg-07.log` and `wal/seg-08.bin` both give `wal/seg-`.
pub fn family(path: &str) -> String {
    let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = name.split('.').find(|it| !it.is_empty()).unwrap_or(name);
    without_digits(&format!("{directory}/{stem}"))
}

fn without_digits(path: &str) -> String {
    path.replace(|it: char| it.is_ascii_digit(), "")
}
