//! Resolves a path one name at a time, and checks the links that other users control.
//!
//! A link is harmless if its user owns the target, or the directory that holds the target. For any
//! other link, that user must have the requested access to the end of the path.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, CWD, Mode, OFlags, PROC_SUPER_MAGIC, accessat, fstatfs};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::{Refusal, descriptor_path, only_root_writes, open_with};
use crate::system::session::{Owner, as_user};
use crate::system::users;

/// The kernel's limit on the links in one path.
const LINKS_MAX: usize = 40;

#[derive(Default)]
pub(super) struct Walk {
    /// The owner of every directory, link and file on the way.
    pub owners: Vec<u32>,
    /// The links whose users must have access to the result.
    unchecked: Vec<(PathBuf, u32)>,
    links: usize,
    proc_links: usize,
}

struct Entry {
    directory: File,
    name: OsString,
    /// `None` if the directory has no such name.
    file: Option<File>,
}

impl Walk {
    /// Returns an `O_PATH` descriptor of the file that `path` leads to.
    pub(crate) fn open(&mut self, path: &Path, access: Access) -> io::Result<File> {
        let entry = self.resolve(path)?;
        let file = entry.file.ok_or(Errno::NOENT)?;
        let (metadata, user) = (file.metadata()?, entry.directory.metadata()?.uid());
        // A hard link has no owner of its own.
        let is_hard_link = metadata.is_file() && metadata.nlink() > 1;
        if is_hard_link && access.contains(Access::WRITE_OK) && is_restricted(user) {
            self.unchecked.push((path.to_owned(), user));
        }
        self.check(&file, access)?;
        Ok(file)
    }

    /// Returns the directory and the name that `path` leads to, in order to write there.
    pub(crate) fn open_parent(&mut self, path: &Path) -> io::Result<(File, OsString)> {
        let entry = self.resolve(path)?;
        self.check(&entry.directory, Access::WRITE_OK)?;
        Ok((entry.directory, entry.name))
    }

    fn resolve(&mut self, path: &Path) -> io::Result<Entry> {
        let start = if path.is_absolute() { "/" } else { "." };
        self.resolve_from(open_with(Path::new(start), OFlags::PATH)?, path)
    }

    fn resolve_from(&mut self, mut directory: File, path: &Path) -> io::Result<Entry> {
        let mut names = path.iter();
        let last = names.next_back().ok_or(Errno::NOENT)?;
        for name in names {
            directory = self.step(directory, name)?.file.ok_or(Errno::NOENT)?;
        }
        self.step(directory, last)
    }

    fn step(&mut self, directory: File, name: &OsStr) -> io::Result<Entry> {
        let open = |flags| {
            let flags = OFlags::PATH | OFlags::CLOEXEC | flags;
            rustix::fs::openat(&directory, name, flags, Mode::empty()).map(File::from)
        };
        // Only `O_DIRECTORY` triggers an automount.
        let opened = open(OFlags::NOFOLLOW | OFlags::DIRECTORY).or_else(|_| open(OFlags::NOFOLLOW));
        let mut file = match opened {
            Err(Errno::NOENT) => None,
            opened => Some(opened?),
        };
        if let Some(found) = &file {
            let metadata = found.metadata()?;
            self.owners.push(metadata.uid());
            if metadata.is_symlink() {
                if fstatfs(found)?.f_type != PROC_SUPER_MAGIC {
                    return self.follow(directory, found, metadata.uid());
                }
                // Only the kernel can follow a link such as `/proc/self/fd/0`.
                self.proc_links += 1;
                file = Some(open(OFlags::empty())?);
            }
        }
        let name = name.to_owned();
        Ok(Entry {
            directory,
            name,
            file,
        })
    }

    fn follow(&mut self, directory: File, link: &File, user: u32) -> io::Result<Entry> {
        self.links += 1;
        if self.links > LINKS_MAX {
            return Err(Errno::LOOP.into());
        }
        let is_foreign = is_restricted(user) && !only_root_writes(&directory.metadata()?);
        let text = rustix::fs::readlinkat(link, "", Vec::new())?;
        let proc_links = self.proc_links;
        let target = self.resolve_from(directory, OsStr::from_bytes(text.as_bytes()).as_ref())?;
        if is_foreign {
            let link = fs::read_link(descriptor_path(link))?;
            // Those links lead to this process's open files, or to mounts that the user arranged.
            if self.proc_links != proc_links {
                return Err(Refusal::ForeignLink { link, user }.into());
            }
            if !target.belongs_to(user) {
                self.unchecked.push((link, user));
            }
        }
        Ok(target)
    }

    fn check(&mut self, file: &File, access: Access) -> io::Result<()> {
        match self
            .unchecked
            .drain(..)
            .find(|(_, user)| !has_access(*user, file, access))
        {
            Some((link, user)) => Err(Refusal::ForeignLink { link, user }.into()),
            None => Ok(()),
        }
    }
}

impl Entry {
    fn belongs_to(&self, user: u32) -> bool {
        // `..` and `/` are not inside the directory from which they were opened.
        let holder = Path::new(&self.name).file_name().map(|_| &self.directory);
        self.file.iter().chain(holder).any(|it| owns(user, it))
    }
}

fn is_restricted(user: u32) -> bool {
    user != 0 && geteuid().is_root()
}

fn owns(user: u32, file: &File) -> bool {
    file.metadata().is_ok_and(|it| it.uid() == user)
}

/// Asks the kernel whether `user` can both reach `file` and access it.
fn has_access(user: u32, file: &File, access: Access) -> bool {
    let descriptor = descriptor_path(file);
    let inode = |it: Metadata| (it.dev(), it.ino());
    let is_allowed = |owner: Owner| {
        let allowed = as_user(Some(&owner), || {
            accessat(CWD, &descriptor, access, AtFlags::EACCESS)?;
            Ok(inode(fs::read_link(&descriptor)?.metadata()?) == inode(file.metadata()?))
        });
        allowed.unwrap_or(false)
    };
    // Looking up the user's groups is slow, and rarely needed.
    owns(user, file)
        || is_allowed(users::without_groups(user))
        || users::lookup(&user.to_string()).is_some_and(is_allowed)
}
