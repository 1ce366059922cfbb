//! Lists the *other files* in Aegis's data directory: those that belong to no model whose records the
//! daemon can count.
//!
//! A new release may keep data in such a file. After a rollback, the previous binary would ignore that
//! data, and no record count would show the loss. This module therefore describes each file's content,
//! and observes which files a binary opens during a trial. The data decision judges the result.
//! All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aegis_updates_host_database::{Adapter, DataDir, check_depth, data_entries};
use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_model::data::other_files::{Content, OtherFile, OtherFiles};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

/// Top-level entries that are never listed. The vault's secrets have checks of their own, and the
/// others hold no records.
const IGNORED_ENTRIES: [&str; 4] = ["vault", "audit_logs", "staging", "tmp"];
const TEMPORARY_SUFFIXES: [&str; 6] = [".tmp", ".temp", ".swp", ".lock", ".pid", "~"];
/// Every Aegis version reads these files, and creates them when they are first needed. A rollback cannot
/// lose their data, so they are marked `is_common`, and the data decision ignores them.
const COMMON_FILES: [&str; 2] = ["settings.json", "breach_incidents.json"];
/// The directory of old time-series points. It is inside a model's directory, but no record count covers
/// it, so its files are listed as other files.
const COLD_TIER: &str = "timeseries/cold";
/// The largest file that is read in full. Reading a larger one could keep the node out of rotation for
/// too long.
const READ_BYTES_MAX: u64 = 1 << 20;

/// How a listing treats symbolic links.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    Follow,
    /// Required for a saved copy: root reads it, and a link could lead to a file that the database's user
    /// may not read.
    Skip,
}

/// Decides which paths of the data directory are other files.
pub(crate) struct Scope {
    /// The files and directories that a model *claims*, because its records are stored in them.
    claimed: Vec<String>,
}

impl Scope {
    /// Returns the scope for the database of `adapter`. Returns `None` unless that is Aegis: the daemon
    /// may not know which files hold another database's data, and its storage engine may rewrite them at
    /// any time.
    pub(crate) fn of(adapter: &Adapter) -> Option<Self> {
        if !adapter.surveys_files() {
            return None;
        }
        let claimed = adapter.model_files().into_values().flatten().collect();
        Some(Self { claimed })
    }

    /// Whether `path`, which is relative to the data directory, is an other file or a directory of
    /// them.
    pub(crate) fn contains(&self, path: &Path) -> bool {
        // A claim covers everything below its path, except that a claim on `timeseries` does not cover
        // the subdirectory `COLD_TIER`.
        let is_cold = path.starts_with(COLD_TIER);
        let covers =
            |claim: &String| path.starts_with(claim) && (!is_cold || claim.starts_with(COLD_TIER));
        let is_claimed = self.claimed.iter().any(covers);
        let is_ignored = IGNORED_ENTRIES.iter().any(|it| path.starts_with(it));
        let name = path.to_string_lossy();
        let is_temporary = TEMPORARY_SUFFIXES.iter().any(|it| name.ends_with(it));
        !is_claimed && !is_ignored && !is_temporary
    }

    /// Whether `directory` certainly has no other file, judging by its top-level entries and by whether
    /// `COLD_TIER` exists. The daemon then need not start the root helper to list the files. A directory
    /// that looks empty proves nothing, because the daemon's sandbox may hide its content.
    pub(crate) fn is_absent_from(&self, directory: &Path) -> bool {
        let entries = data_entries(directory, Path::new("")).unwrap_or_default();
        !entries.is_empty()
            && !entries.iter().any(|it| self.contains(it))
            && matches!(directory.join(COLD_TIER).try_exists(), Ok(false))
    }

    /// Lists and describes the other files of a data directory.
    pub(crate) fn list(&self, data: &DataDir, links: Links) -> Result<OtherFiles, Error> {
        let mut files = OtherFiles::new();
        let mut pending = Vec::from_iter(data.list(Path::new(""))?);
        while let Some(path) = pending.pop() {
            let leads_to_cold_tier = Path::new(COLD_TIER).starts_with(&path);
            if !self.contains(&path) && !leads_to_cold_tier {
                continue;
            }
            if links == Links::Skip && data.run("read", &path, |it| Ok(it.is_symlink()))? {
                continue;
            }
            let mut visit = || -> Result<(), Error> {
                match data.inspect(&path)? {
                    Some(metadata) if metadata.is_dir() => {
                        check_depth(&path).map_err(io_context("list", &path))?;
                        pending.extend(data.list(&path)?);
                    }
                    Some(metadata) => {
                        let file = describe(data, &path, &metadata)?;
                        files.insert(path.to_string_lossy().into_owned(), file);
                    }
                    None => {}
                }
                Ok(())
            };
            match visit() {
                // The running database has deleted it meanwhile.
                Err(error) if error.is_not_found() => {}
                result => result?,
            }
        }
        Ok(files)
    }
}

/// Describes one file. The file is marked `is_common` if it is in `COMMON_FILES`, or if it is *foreign*:
/// root owns it although the database runs as another user, so no release can have created it.
fn describe(data: &DataDir, path: &Path, metadata: &fs::Metadata) -> Result<OtherFile, Error> {
    Ok(OtherFile {
        content: summarize(data.open_file(path)?, metadata).map_err(io_context("read", path))?,
        is_common: data.is_foreign(metadata) || COMMON_FILES.iter().any(|it| path == Path::new(it)),
        was_opened: None,
    })
}

/// Summarizes a file's content, so that two listings can be compared. A large file is identified only by
/// its first byte, its size and its modification time. Copying preserves all three, so an unchanged file
/// still matches its copy.
fn summarize(file: File, metadata: &fs::Metadata) -> io::Result<Content> {
    let is_large = metadata.len() > READ_BYTES_MAX;
    let mut bytes = Vec::new();
    file.take(if is_large { 1 } else { READ_BYTES_MAX })
        .read_to_end(&mut bytes)?;
    Ok(match bytes[..] {
        [first] if is_large => {
            let modified_ns = metadata
                .mtime()
                .wrapping_mul(1_000_000_000)
                .wrapping_add(metadata.mtime_nsec());
            Content::opaque(first, metadata.len(), modified_ns.cast_unsigned())
        }
        _ => Content::of(&bytes),
    })
}

/// Observes which files a process *touches*: opens, deletes, moves or replaces.
pub(super) struct Watch {
    inotify: OwnedFd,
    /// The inotify watch of each file, by its path.
    descriptors: BTreeMap<String, i32>,
}

impl Watch {
    /// Starts to watch `files`. Returns `None` if the kernel refuses, for example at its limit of
    /// watches.
    pub(crate) fn start(data: &DataDir, files: &OtherFiles) -> Option<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok()?;
        let flags = WatchFlags::OPEN
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONESHOT;
        let mut descriptors = BTreeMap::new();
        for name in files.keys() {
            let added = data.run("watch", Path::new(name), |path| {
                Ok(inotify::add_watch(&inotify, path, flags)?)
            });
            descriptors.insert(name.clone(), added.ok()?);
        }
        Some(Self {
            inotify,
            descriptors,
        })
    }

    /// Returns the files that no process has touched, or `None` if events were dropped.
    pub(crate) fn untouched(mut self) -> Option<BTreeSet<String>> {
        let mut touched = BTreeSet::new();
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        loop {
            match events.next() {
                Ok(event) if !event.events().contains(ReadFlags::QUEUE_OVERFLOW) => {
                    touched.insert(event.wd())
                }
                Err(Errno::AGAIN) => break,
                _ => return None,
            };
        }
        self.descriptors.retain(|_, it| !touched.contains(it));
        Some(self.descriptors.into_keys().collect())
    }
}

/// Lists the other files after a trial's binary has exited. `was_opened` becomes true for each file that
/// the binary touched or created, and stays `None` if `watch` is missing or has dropped events.
pub(super) fn list_after_stop(
    scope: &Scope,
    data: &DataDir,
    watch: Option<Watch>,
) -> Result<OtherFiles, Error> {
    // Collect the events first, because the listing itself opens every file.
    let untouched = watch.and_then(Watch::untouched);
    let mut files = scope.list(data, Links::Follow)?;
    for (name, file) in &mut files {
        file.was_opened = untouched.as_ref().map(|it| !it.contains(name));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_has_only_unexplained_files_and_marks_the_opened_ones() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let write = |names: &str| {
            for path in names.split(' ').map(|name| root.join(name)) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "[1]").unwrap();
            }
        };
        let scope = Scope {
            claimed: vec!["timeseries".to_owned()],
        };
        write("timeseries/hot vault/key audit_logs/1 staging/1 backups/1 replaced.tmp");
        assert!(scope.is_absent_from(root));
        write("timeseries/cold/1");
        assert!(!scope.is_absent_from(root));
        write("oplog/1.log replaced");

        let data = DataDir::open(root, None).unwrap();
        let watch = Watch::start(&data, &scope.list(&data, Links::Follow).unwrap());
        fs::read(root.join("oplog/1.log")).unwrap();
        fs::rename(root.join("replaced.tmp"), root.join("replaced")).unwrap();
        write("created");
        let files = list_after_stop(&scope, &data, watch).unwrap();
        let opened = Vec::from_iter(
            files
                .iter()
                .map(|(name, it)| (name.as_str(), it.was_opened.unwrap())),
        );
        assert_eq!(
            opened,
            [
                ("created", true),
                ("oplog/1.log", true),
                ("replaced", true),
                ("timeseries/cold/1", false)
            ]
        );

        std::os::unix::fs::symlink("created", root.join("link")).unwrap();
        for (links, follows_links) in [(Links::Follow, true), (Links::Skip, false)] {
            assert_eq!(
                scope.list(&data, links).unwrap().contains_key("link"),
                follows_links
            );
        }
    }
}
