//! Reads and writes the database's data directory with the rights of the database's user.
//!
//! A release controls everything in that directory, and can replace any entry with a link. Root
//! would follow such a link to any file on the host, so every path below the directory is resolved
//! as the database's user. All functions here block.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{
    Owner, as_user, background, copy_contents, copy_unpaced, try_map_parallel,
};
use rustix::fs::{Access, AtFlags, CWD, OFlags, SeekFrom, XattrFlags, seek};

use super::own_files::OwnFiles;

/// How often to try copying a file that changes while it is read.
const COPY_ATTEMPTS: usize = 5;
/// How many entries of a directory are copied at once.
const COPY_THREADS: usize = 4;
/// The deepest directory level that is copied. It stops a cycle of symbolic links.
pub(super) const DEPTH_MAX: usize = 32;

/// The symbolic links that a copy followed: each link's path in the data directory, and its target.
pub(crate) type Links = BTreeMap<PathBuf, PathBuf>;

/// An open data directory. Paths given to its methods are relative to it.
pub struct DataDir {
    pub(super) handle: File,
    path: PathBuf,
    /// `None` if the database runs as this process's user.
    pub(super) owner: Option<Owner>,
    pub(super) own_files: OwnFiles,
}

/// What a copy of the data directory found.
#[derive(Debug, Default)]
pub struct Copied {
    pub links: Links,
    /// The files that changed during every attempt to copy them.
    pub torn: Vec<PathBuf>,
    /// A running database may have truncated these files in order to rewrite them.
    pub empty: Vec<PathBuf>,
    pub bytes: u64,
}

impl Copied {
    /// Returns the files whose copy may be incomplete. The database truncates a file to rewrite it, so
    /// those include an empty one that has been written since the copy `began`.
    pub fn suspects(&self, data: &DataDir, began: SystemTime) -> Vec<PathBuf> {
        let is_rewritten = |path: &&PathBuf| {
            let live = data.inspect(path).ok().flatten();
            live.is_some_and(|it| it.len() > 0 || it.modified().is_ok_and(|at| at > began))
        };
        let truncated = self.empty.iter().filter(is_rewritten);
        truncated.chain(&self.torn).cloned().collect()
    }
}

impl DataDir {
    /// Opens the directory of a database that runs as `owner`. If that is unknown, the first user
    /// other than root who owns a part of the path takes its place.
    ///
    /// The directory itself is opened with this process's rights, because systemd keeps that of a
    /// `DynamicUser=` service below one that only root may enter.
    pub fn open(path: &Path, owner: Option<Owner>) -> Result<Self, Error> {
        let directory = Self::open_to_read(path, owner)?;
        // The path may itself be a link that the user made, to a directory that is not its own.
        directory.run("write to", Path::new("."), |path| {
            check_access(path, Access::WRITE_OK)
        })?;
        Ok(directory)
    }

    /// Like `open`, for a caller that changes and copies nothing. The directory may be read-only.
    pub fn open_to_read(path: &Path, owner: Option<Owner>) -> Result<Self, Error> {
        let handle = open_directory(path).map_err(io_context("open", path))?;
        let owner = owner.or_else(|| {
            let parts = path.ancestors().map(fs::symlink_metadata);
            let parts = parts.chain([handle.metadata()]).flatten();
            let mut owners = parts.map(|part| Owner {
                user: part.uid(),
                group: part.gid(),
                groups: Vec::new(),
            });
            owners.find(|owner| owner.user != 0)
        });
        let is_root = rustix::process::geteuid().is_root();
        Ok(Self {
            handle,
            path: path.to_owned(),
            owner: owner.filter(|owner| is_root && owner.user != 0),
            own_files: OwnFiles::default(),
        })
    }

    /// Omits these files from every listing.
    #[must_use]
    pub fn without(self, own_files: OwnFiles) -> Self {
        Self { own_files, ..self }
    }

    /// Opens the files of a copy with this process's rights. The caller must follow no link in them.
    pub fn open_copy(&self, path: &Path) -> Result<Self, Error> {
        Ok(Self {
            handle: open_directory(path).map_err(io_context("open", path))?,
            path: path.to_owned(),
            owner: None,
            own_files: self.own_files.clone(),
        })
    }

    /// Whether a file is root's although the database runs as another user.
    pub fn is_foreign(&self, metadata: &Metadata) -> bool {
        self.owner.is_some() && metadata.uid() == 0
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Runs `operation` as the database's user, on a path that leads to `entry`.
    pub fn run<T>(
        &self,
        doing: &'static str,
        entry: &Path,
        operation: impl FnOnce(&Path) -> io::Result<T>,
    ) -> Result<T, Error> {
        let path = path_of(&self.handle).join(entry);
        as_user(self.owner.as_ref(), || operation(&path))
            .map_err(io_context(doing, &self.path.join(entry)))
    }

    /// Opens a file for reading. It does not wait for a writer if the file has become a pipe.
    pub fn open_file(&self, entry: &Path) -> Result<File, Error> {
        self.run("open", entry, |path| {
            let file = open_nonblocking(path)?;
            if !file.metadata()?.is_file() {
                return Err(io::Error::other("it is not a regular file"));
            }
            Ok(file)
        })
    }

    /// Lists a directory, without the entries that are not data.
    pub fn list(&self, directory: &Path) -> Result<BTreeSet<PathBuf>, Error> {
        let mut entries = self.run("list", directory, |path| data_entries(path, directory))?;
        entries.retain(|entry| !self.own_files.contains(entry));
        Ok(entries)
    }

    /// Returns the target of `entry` if it is a symbolic link.
    pub(super) fn link_target(&self, entry: &Path) -> Result<Option<PathBuf>, Error> {
        self.run("read", entry, |path| match fs::read_link(path) {
            Ok(target) => Ok(Some(target)),
            Err(error) if is_absent(&error) || error.kind() == ErrorKind::InvalidInput => Ok(None),
            Err(error) => Err(error),
        })
    }

    /// Returns the metadata of the file or directory that `entry` leads to, or `None` if the
    /// database cannot have data there: it is missing, a special file, or closed to the database's
    /// user by another user.
    pub fn inspect(&self, entry: &Path) -> Result<Option<Metadata>, Error> {
        self.run("read", entry, |path| {
            let metadata = match fs::metadata(path) {
                Ok(metadata) => metadata,
                Err(error) if is_absent(&error) => return Ok(None),
                Err(error) if error.kind() == ErrorKind::PermissionDenied && path.is_symlink() => {
                    return Ok(None);
                }
                Err(error) => return Err(error),
            };
            let is_foreign = metadata.uid() != rustix::process::geteuid().as_raw()
                && check_access(path, Access::READ_OK).is_err();
            let holds_data = !is_foreign && (metadata.is_file() || metadata.is_dir());
            Ok(holds_data.then_some(metadata))
        })
    }

    /// Returns the disk usage of the data.
    pub fn disk_usage(&self) -> Result<u64, Error> {
        self.usage_of(Path::new(""))
    }

    /// Returns the disk usage of one entry, even if listings omit it.
    pub fn usage_of(&self, entry: &Path) -> Result<u64, Error> {
        let usage = match self.inspect(entry)? {
            Some(metadata) if metadata.is_dir() => {
                check_depth(entry).map_err(io_context("list", &self.path.join(entry)))?;
                let list = self.list(entry);
                list.and_then(|list| list.iter().map(|entry| self.usage_of(entry)).sum())
            }
            // `blocks` counts 512-byte units.
            Some(metadata) => Ok(metadata.blocks().saturating_mul(512)),
            None => Ok(0),
        };
        match usage {
            Err(error) if error.is_not_found() => Ok(0),
            usage => usage,
        }
    }

    /// Copies the data to the new directory `target`, which no other user may be able to reach.
    ///
    /// Links are followed, because the data may be on another disk, and because a copied link would
    /// give a rehearsal access to live data. A link that leads to no data stays a link.
    pub fn copy_to(&self, target: &Path) -> Result<Copied, Error> {
        let mut copied = Copied::default();
        self.copy_entry(Path::new(""), target, &mut copied)?;
        Ok(copied)
    }

    pub(super) fn copy_entry(
        &self,
        entry: &Path,
        to: &Path,
        copied: &mut Copied,
    ) -> Result<(), Error> {
        let link = self.link_target(entry)?;
        let Some(metadata) = self.inspect(entry)? else {
            let linked = link.map_or(Ok(()), |link| symlink(link, to));
            return linked.map_err(io_context("create", to));
        };
        copied
            .links
            .extend(link.map(|link| (entry.to_owned(), link)));
        let result = if metadata.is_dir() {
            self.copy_directory(entry, to, copied)
        } else {
            self.copy_file(entry, to, copied)
        };
        match result {
            // The running database deleted the entry during the copy.
            Err(error) if error.is_not_found() && self.inspect(entry)?.is_none() => Ok(()),
            result => result,
        }
    }

    fn copy_directory(&self, entry: &Path, to: &Path, copied: &mut Copied) -> Result<(), Error> {
        check_depth(entry).map_err(io_context("copy", &self.path.join(entry)))?;
        let source = self.run("open", entry, open_directory)?;
        fs::create_dir(to).map_err(io_context("create", to))?;
        // A rehearsal yields to the live database. The depth limits the number of threads.
        let is_concurrent = !background::has_low_priority() && entry.components().count() < 2;
        let threads = if is_concurrent { COPY_THREADS } else { 1 };
        let entries = Vec::from_iter(self.list(entry)?);
        let parts = try_map_parallel(&entries, threads, |entry| {
            let mut part = Copied::default();
            let name = entry.file_name().unwrap_or_default();
            self.copy_entry(entry, &to.join(name), &mut part)
                .map(|()| part)
        })?;
        for part in parts {
            copied.links.extend(part.links);
            copied.torn.extend(part.torn);
            copied.empty.extend(part.empty);
            copied.bytes += part.bytes;
        }
        open_directory(to)
            .and_then(|to| copy_attributes(&source, &to))
            .map_err(io_context("set the attributes of", to))
    }

    /// Copies one file, and tries again if it changes meanwhile.
    fn copy_file(&self, entry: &Path, to: &Path, copied: &mut Copied) -> Result<(), Error> {
        for attempt in 0..COPY_ATTEMPTS {
            let source = self.open_file(entry)?;
            let version = || {
                // Waits for a write or truncation in progress, which holds the file's lock. It fails
                // on an empty file.
                let _ = seek(&source, SeekFrom::Data(0));
                seek(&source, SeekFrom::Start(0))?;
                let metadata = source.metadata()?;
                io::Result::Ok((metadata.len(), metadata.mtime(), metadata.mtime_nsec()))
            };
            let copy = || {
                let before = version()?;
                let target = File::create(to)?;
                // A file that keeps changing has to be copied between two writes.
                match attempt {
                    0 => copy_contents(&source, &target)?,
                    _ => copy_unpaced(&source, &target)?,
                }
                copy_attributes(&source, &target)?;
                if before.0 == 0 {
                    // Aegis truncates a file before it rewrites it, so see whether the file grows.
                    #[expect(
                        clippy::disallowed_methods,
                        reason = "the helper process has nothing else to do"
                    )]
                    std::thread::sleep(Duration::from_millis(10));
                }
                io::Result::Ok((version()? == before).then_some(before.0))
            };
            if let Some(bytes) = copy().map_err(io_context("copy to", to))? {
                copied.bytes += bytes;
                copied.empty.extend((bytes == 0).then(|| entry.to_owned()));
                return Ok(());
            }
        }
        copied.torn.push(entry.to_owned());
        Ok(())
    }
}

/// Returns a path that leads to an open directory, even if that is renamed or replaced.
pub(super) fn path_of(directory: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/.", directory.as_raw_fd()))
}

/// Opens a file for reading, without waiting for a writer if it is a pipe.
pub fn open_nonblocking(path: impl AsRef<Path>) -> io::Result<File> {
    let flags = OFlags::NONBLOCK.bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

pub(super) fn open_directory(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECTORY.bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// Lists the directory at `path`, whose place in the data directory is `directory`. At the top
/// level, it omits the database's own backups, `lost+found` and this tool's files.
pub fn data_entries(path: &Path, directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let is_top_level = directory.as_os_str().is_empty();
    let mut entries = BTreeSet::new();
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let is_own = name.to_string_lossy().starts_with(".aegis-updates");
        let is_omitted = is_top_level && (is_own || name == "backups" || name == "lost+found");
        if !is_omitted {
            entries.insert(directory.join(name));
        }
    }
    Ok(entries)
}

/// Copies the mode and the modification time. It also copies the group and the extended
/// attributes, as far as the file system and the caller's rights allow.
pub(super) fn copy_attributes(from: &File, to: &File) -> io::Result<()> {
    let metadata = from.metadata()?;
    let _ = fchown(to, None, Some(metadata.gid()));
    let (mut names, mut value) = ([0; 4096], [0; 4096]);
    let length = rustix::fs::flistxattr(from, &mut names[..]).unwrap_or(0);
    for name in names[..length].split(|byte| *byte == 0) {
        if (name.starts_with(b"user.") || name.starts_with(b"system.posix_acl_"))
            && let Ok(length) = rustix::fs::fgetxattr(from, name, &mut value[..])
        {
            let _ = rustix::fs::fsetxattr(to, name, &value[..length], XattrFlags::empty());
        }
    }
    // A file that root writes must not become set-UID, and a directory must stay removable.
    let mode = if metadata.is_dir() {
        metadata.mode() & 0o3777 | 0o700
    } else {
        metadata.mode() & 0o777
    };
    to.set_permissions(Permissions::from_mode(mode))?;
    to.set_modified(metadata.modified()?)
}

pub fn check_depth(entry: &Path) -> io::Result<()> {
    if entry.components().count() < DEPTH_MAX {
        Ok(())
    } else {
        Err(io::Error::other("it is nested too deeply"))
    }
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        || error.raw_os_error() == Some(rustix::io::Errno::LOOP.raw_os_error())
}

/// Whether `path` is known not to exist. Unlike `!path.exists()`, it is false if the lookup fails.
pub fn is_missing(path: &Path) -> bool {
    let found = fs::metadata(path).map_err(|error| error.kind());
    matches!(found, Err(ErrorKind::NotFound | ErrorKind::NotADirectory))
}

pub fn check_access(path: &Path, access: Access) -> io::Result<()> {
    Ok(rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS)?)
}
