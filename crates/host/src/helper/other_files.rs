//! Lists and measures the files in Aegis's data directory that no model explains, and observes which
//! of them a trial's binary opens. The `node` crate's data decision judges them. All functions block.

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

/// These hold no records, apart from the vault, whose secrets are counted and carried.
const IGNORED_ENTRIES: [&str; 4] = ["vault", "audit_logs", "staging", "tmp"];
const TEMPORARY_SUFFIXES: [&str; 6] = [".tmp", ".temp", ".swp", ".lock", ".pid", "~"];
/// Every version reads these, and creates them when they are first needed.
const COMMON_FILES: [&str; 2] = ["settings.json", "breach_incidents.json"];
/// No count covers these points, although they are in a model's directory.
const COLD_TIER: &str = "timeseries/cold";
/// A larger file is not read, because the node may be out of rotation.
const READ_BYTES_MAX: u64 = 1 << 20;

/// Selects the paths that no model explains.
pub(crate) struct Scope {
    claimed: Vec<String>,
}

impl Scope {
    /// Returns `None` for a database other than Aegis. Its inventory need not name any files, and its
    /// storage engine may compact them freely.
    pub(crate) fn of(adapter: &Adapter) -> Option<Self> {
        let claimed = adapter.model_files().into_values().flatten().collect();
        adapter.surveys_files().then_some(Self { claimed })
    }

    pub(crate) fn contains(&self, path: &Path) -> bool {
        let is_claimed = |claim: &String| {
            path.starts_with(claim)
                && (claim.starts_with(COLD_TIER) || !path.starts_with(COLD_TIER))
        };
        let name = path.to_string_lossy();
        !(self.claimed.iter().any(is_claimed)
            || IGNORED_ENTRIES.iter().any(|it| path.starts_with(it))
            || TEMPORARY_SUFFIXES.iter().any(|it| name.ends_with(it)))
    }

    /// Whether the names in a directory show that it has no such file, which spares the daemon a
    /// helper job. A directory that looks empty may be hidden by the daemon's sandbox.
    pub(crate) fn is_absent_from(&self, directory: &Path) -> bool {
        let entries = data_entries(directory, Path::new("")).unwrap_or_default();
        !entries.is_empty()
            && !entries.iter().any(|it| self.contains(it))
            && matches!(directory.join(COLD_TIER).try_exists(), Ok(false))
    }

    /// Lists the files of a data directory. In a copy, `follows_links` must be false: it is read as
    /// root, and its links lead to what the database's user could not read.
    pub(crate) fn list(&self, data: &DataDir, follows_links: bool) -> Result<OtherFiles, Error> {
        let (mut files, mut pending) =
            (OtherFiles::new(), Vec::from_iter(data.list(Path::new(""))?));
        while let Some(path) = pending.pop() {
            let is_wanted = self.contains(&path) || Path::new(COLD_TIER).starts_with(&path);
            if !is_wanted || !follows_links && data.run("read", &path, |it| Ok(it.is_symlink()))? {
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

fn describe(data: &DataDir, path: &Path, metadata: &fs::Metadata) -> Result<OtherFile, Error> {
    Ok(OtherFile {
        content: measure(data.open_file(path)?, metadata).map_err(io_context("read", path))?,
        is_common: data.is_foreign(metadata) || COMMON_FILES.iter().any(|it| path == Path::new(it)),
        was_opened: None,
    })
}

fn measure(file: File, metadata: &fs::Metadata) -> io::Result<Content> {
    let (is_large, mut bytes) = (metadata.len() > READ_BYTES_MAX, Vec::new());
    file.take(if is_large { 1 } else { READ_BYTES_MAX })
        .read_to_end(&mut bytes)?;
    Ok(match bytes[..] {
        // Copies keep the time of modification.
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

/// Observes which files are opened or replaced.
pub(super) struct Watch {
    inotify: OwnedFd,
    descriptors: BTreeMap<String, i32>,
}

impl Watch {
    /// Returns `None` if the kernel refuses, for example at its limit of watches.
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
        let (mut buffer, mut touched) = ([MaybeUninit::uninit(); 4096], BTreeSet::new());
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

/// Lists the files after a trial's binary has exited, and marks those that it opened.
pub(super) fn list_after_stop(
    scope: &Scope,
    data: &DataDir,
    watch: Option<Watch>,
) -> Result<OtherFiles, Error> {
    // Read first, because the listing opens every file.
    let untouched = watch.and_then(Watch::untouched);
    let mut files = scope.list(data, true)?;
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
        let watch = Watch::start(&data, &scope.list(&data, true).unwrap());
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
        for follows_links in [true, false] {
            assert_eq!(
                scope
                    .list(&data, follows_links)
                    .unwrap()
                    .contains_key("link"),
                follows_links
            );
        }
    }
}
