//! Accesses paths of which another user may control a part (R9). All functions block.
//!
//! Root follows another user's link only as far as that user could go. The result is held open, so
//! that replacing a part of the path after the check has no effect. A process that is not root
//! follows every link.

mod walk;

use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, Mode, OFlags};
use rustix::process::{geteuid, getuid};

use self::walk::Walk;
use super::files::parent;

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "user {user} controls the link {}, but lacks this access to its target; remove the link, or \
         if it is intended, create it as a symbolic link that root owns",
        .link.display()
    )]
    ForeignLink { link: PathBuf, user: u32 },
    #[error("it is not a regular file")]
    SpecialFile,
    #[error("another process replaced it")]
    Replaced,
}

impl From<Refusal> for io::Error {
    fn from(refusal: Refusal) -> Self {
        Self::new(io::ErrorKind::InvalidInput, refusal)
    }
}

/// A path that no other user can redirect. It is valid only in this process, until it is dropped.
#[derive(Debug)]
pub struct Pinned {
    path: PathBuf,
    _handle: Option<File>,
}

impl Pinned {
    fn new(handle: File) -> Self {
        Self {
            path: descriptor_path(&handle),
            _handle: Some(handle),
        }
    }

    fn with_name(mut self, name: impl AsRef<Path>) -> Self {
        self.path.push(name);
        self
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl AsRef<Path> for Pinned {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

/// Pins an existing file or directory, for the given kind of access.
pub fn pin(path: &Path, access: Access) -> io::Result<Pinned> {
    if !geteuid().is_root() || is_fixed(path) {
        let path = path.to_owned();
        return Ok(Pinned {
            path,
            _handle: None,
        });
    }
    Walk::default().open(path, access).map(Pinned::new)
}

/// Pins a name in order to create, rename or remove it. The caller must not follow a link of that
/// name.
pub fn entry(path: &Path) -> io::Result<Pinned> {
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(pin(parent(path), Access::WRITE_OK)?.with_name(name))
}

/// Like `entry`, but if `path` is a link, pins the name that it leads to.
pub fn target(path: &Path) -> io::Result<Pinned> {
    let (directory, name) = Walk::default().open_parent(path)?;
    Ok(Pinned::new(directory).with_name(name))
}

/// Resolves the links in a path that the caller will modify. After `fs::canonicalize`, a later check
/// could not tell whose links they were.
pub fn canonicalize(path: &Path) -> io::Result<PathBuf> {
    fs::read_link(Pinned::new(Walk::default().open(path, Access::WRITE_OK)?))
}

/// Whether `user` or root owns every directory and link on the way to `path`.
pub fn is_controlled_by(path: &Path, user: u32) -> bool {
    let mut walk = Walk::default();
    walk.open(path, Access::EXISTS).is_ok() && walk.owners.iter().all(|it| [0, user].contains(it))
}

/// Opens a regular file for reading.
pub fn open(path: &Path) -> io::Result<File> {
    open_regular(pin(path, Access::READ_OK)?.path(), OFlags::RDONLY)
}

/// Opens a regular file in order to change it or its attributes.
pub fn open_to_modify(path: &Path, flags: OFlags) -> io::Result<File> {
    open_regular(pin(path, Access::READ_OK | Access::WRITE_OK)?.path(), flags)
}

/// Like `open`, but also accepts a pipe or device that the operator provides, such as `/dev/stdin`.
pub fn open_input(path: &Path) -> io::Result<File> {
    let pinned = pin(path, Access::READ_OK)?;
    let is_own_stream = || !pinned.path().is_file() && is_controlled_by(path, getuid().as_raw());
    // Under `sudo`, an inherited pipe belongs to the calling user.
    let inherited = ["/dev/stdin", "/dev/fd", "/proc/self/fd"];
    if inherited.iter().any(|it| path.starts_with(it)) || is_own_stream() {
        File::open(&pinned)
    } else {
        open_regular(pinned.path(), OFlags::RDONLY)
    }
}

/// Opens a file for appending, or creates one that only its owner can access. Does not wait for the
/// reader of another user's pipe.
pub fn append(path: &Path) -> io::Result<File> {
    let mut flags = OFlags::WRONLY | OFlags::APPEND;
    let existing = pin(path, Access::WRITE_OK).and_then(|it| Ok((fs::metadata(&it)?, it)));
    let (metadata, pinned) = match existing {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let flags = flags | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mode = Mode::from_raw_mode(0o600);
            return Ok(rustix::fs::open(target(path)?.path(), flags, mode)?.into());
        }
        existing => existing?,
    };
    flags.set(OFlags::NONBLOCK, is_foreign(&metadata));
    let file = open_with(pinned.path(), flags)?;
    rustix::fs::fcntl_setfl(&file, OFlags::APPEND)?;
    Ok(file)
}

/// Creates a directory with mode 0700, and pins it.
pub fn create_private_dir(path: &Path) -> io::Result<Pinned> {
    let directory = create_dir(path)?;
    let metadata = directory.metadata()?;
    let is_private = metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o077 == 0;
    if !geteuid().is_root() || is_fixed(path) {
        pin(path, Access::WRITE_OK)
    } else if is_private {
        Ok(Pinned::new(directory))
    } else {
        Err(Refusal::Replaced.into())
    }
}

/// Creates a directory with mode 0700, and opens it.
pub(super) fn create_dir(path: &Path) -> io::Result<File> {
    let entry = entry(path)?;
    DirBuilder::new().mode(0o700).create(&entry)?;
    let directory = open_with(entry.path(), OFlags::DIRECTORY | OFlags::NOFOLLOW)?;
    // The parent's owner could have renamed one of root's private directories to this name.
    let is_exposed = geteuid().is_root() && !only_root_writes(&parent(entry.path()).metadata()?);
    if is_exposed && descriptor_path(&directory).read_dir()?.next().is_some() {
        return Err(Refusal::Replaced.into());
    }
    Ok(directory)
}

/// Whether a file belongs to neither root nor the user who started this process.
pub(super) fn is_foreign(metadata: &Metadata) -> bool {
    ![0, getuid().as_raw()].contains(&metadata.uid())
}

fn open_regular(path: &Path, flags: OFlags) -> io::Result<File> {
    let file = open_with(path, flags | OFlags::NONBLOCK)?;
    match file.metadata()? {
        metadata if metadata.is_file() => Ok(file),
        metadata if metadata.is_dir() => Err(rustix::io::Errno::ISDIR.into()),
        _ => Err(Refusal::SpecialFile.into()),
    }
}

pub(super) fn open_with(path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::CLOEXEC | OFlags::NOCTTY;
    Ok(rustix::fs::open(path, flags, Mode::from_raw_mode(0o666))?.into())
}

/// Whether `path` has no links, and only root can replace a part of it. The check starts at the top,
/// so that each result stays true.
fn is_fixed(path: &Path) -> bool {
    let is_fixed = |part: Metadata| {
        let is_sticky = part.uid() == 0 && part.mode() & Mode::SVTX.bits() != 0;
        !part.is_symlink() && (only_root_writes(&part) || is_sticky)
    };
    let parts: Vec<&Path> = path.ancestors().collect();
    path.is_absolute()
        && parts
            .iter()
            .rev()
            .all(|part| part.symlink_metadata().is_ok_and(is_fixed))
}

fn only_root_writes(metadata: &Metadata) -> bool {
    metadata.uid() == 0 && metadata.mode() & 0o022 == 0
}

fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}
