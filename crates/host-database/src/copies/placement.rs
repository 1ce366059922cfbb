//! Finds the stores of a data directory, and chooses the place for a new one. All functions block.
//!
//! A store is on the data's file system, so that reflinks work. It is outside the data directory
//! if possible, because operators archive that directory and change its owner.
//!
//! ```text
//! PARENT/.aegis-updates-copies@PATH@INODE@BIRTH[@N]   PARENT is /var/lib or contains the data directory
//! DATA_DIR/.aegis-updates-copies[@N]                  if there is no such place
//! ```
//!
//! The name identifies the data directory itself. Its copies follow a rename, and are not used for
//! another directory that is later created at the same path.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{files, resolve_install_path};
use aegis_updates_model::base::digest::Digest;
use rustix::fs::{AtFlags, Mode, OFlags, StatxAttributes, StatxFlags};
use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

use super::data_dir::{open_directory, path_of};
use super::migration;

const PREFIX: &str = ".aegis-updates-copies";
const SYSTEM_PARENT: &str = "/var/lib";
/// How much of the data directory's name a store's name repeats.
const LABEL_LENGTH_MAX: usize = 40;

/// An open store that no other user can write to. It is reached through handles, because the owner
/// of its parent can rename or replace it at any time.
pub(super) struct Directory {
    pub handle: File,
    pub parent: File,
    pub path: PathBuf,
    pub is_inside: bool,
}

#[derive(Default)]
pub(super) struct Found {
    /// New copies go to the first one.
    pub usable: Vec<Directory>,
    /// Another user can write to these, so their content may be forged.
    pub exposed: Vec<PathBuf>,
    /// These belong to an earlier directory at the same path.
    pub orphaned: Vec<PathBuf>,
}

pub(super) struct Placement {
    data_dir: PathBuf,
    /// `None` if the copies must stay in the data directory.
    identity: Option<Identity>,
}

struct Identity {
    device: u64,
    inode: String,
    birth: String,
}

/// Returns every existing store of a data directory, including those that are set aside.
pub fn store_paths(data_dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let handle = open_directory(data_dir).ok();
    let placement = Placement::new(data_dir, handle.as_ref());
    let found = placement.find()?;
    let usable = found.usable.into_iter().map(|it| it.path);
    Ok(usable.chain(found.exposed).chain(found.orphaned).collect())
}

impl Identity {
    /// Inode numbers are reused, so a directory without a birth time has no identity. Neither has
    /// an encrypted one, whose copies would be plain text elsewhere.
    fn of(directory: &File) -> Option<Self> {
        let wanted = StatxFlags::BTIME | StatxFlags::INO;
        let status = rustix::fs::statx(directory, "", AtFlags::EMPTY_PATH, wanted).ok()?;
        let (birth, device) = (status.stx_btime, directory.metadata().ok()?.dev());
        let is_known = status.stx_mask & wanted.bits() == wanted.bits() && birth.tv_sec != 0;
        (is_known && !status.stx_attributes.contains(StatxAttributes::ENCRYPTED)).then(|| Self {
            device,
            inode: status.stx_ino.to_string(),
            birth: format!("{:x}{:08x}", birth.tv_sec, birth.tv_nsec),
        })
    }
}

impl Placement {
    pub(crate) fn new(data_dir: &Path, handle: Option<&File>) -> Self {
        Self {
            data_dir: resolve_install_path(data_dir),
            identity: handle.and_then(Identity::of),
        }
    }

    /// Describes the data directory's path in a form that needs no quoting.
    fn label(&self) -> String {
        let name = self.data_dir.file_name().unwrap_or_default();
        let mut name = name.to_string_lossy().into_owned();
        name.retain(|it| it.is_ascii_alphanumeric() || it == '-');
        name.truncate(LABEL_LENGTH_MAX);
        let digest = Digest::of(self.data_dir.as_os_str().as_encoded_bytes());
        format!("{name}-{}", digest.short())
    }

    pub(crate) fn find(&self) -> Result<Found, Error> {
        let mut found = Found::default();
        let system = resolve_install_path(Path::new(SYSTEM_PARENT));
        let system = Some(&*system).filter(|it| !self.data_dir.starts_with(it));
        // The data directory is first, so that a store that is moving out of it is not missed.
        for parent in self.data_dir.ancestors().chain(system) {
            match self.find_in(parent, &mut found) {
                // This user cannot have created a store there.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => result.map_err(io_context("list", parent))?,
            }
        }
        let order = |it: &Directory| (it.is_inside, migration::is_old(it), it.path.clone());
        found.usable.sort_by_key(order);
        Ok(found)
    }

    fn find_in(&self, parent_path: &Path, found: &mut Found) -> io::Result<()> {
        let (parent, own_label) = (open_directory(parent_path)?, self.label());
        let (is_inside, device) = (parent_path == self.data_dir, parent.metadata()?.dev());
        let identity = self.identity.as_ref().filter(|it| it.device == device);
        for entry in fs::read_dir(path_of(&parent))? {
            let name = entry?.file_name();
            let path = parent_path.join(&name);
            match Vec::from_iter(name.to_string_lossy().split('@'))[..] {
                [PREFIX | migration::STORE_NAME] | [PREFIX, _] if is_inside => {}
                // Some file systems number their inodes again at each mount.
                [PREFIX, label, inode, birth, ..]
                    if identity.is_some_and(|it| {
                        it.birth == birth && (it.inode == inode || label == own_label)
                    }) => {}
                [PREFIX, label, ..] if label == own_label => {
                    found.orphaned.push(path);
                    continue;
                }
                _ => continue,
            }
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match rustix::fs::openat(&parent, &name, flags, Mode::empty()).map(File::from) {
                Ok(handle) if is_exclusive(&handle.metadata()?) => found.usable.push(Directory {
                    handle,
                    parent: parent.try_clone()?,
                    path,
                    is_inside,
                }),
                Ok(_) | Err(Errno::ACCESS) => found.exposed.push(path),
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }

    /// Returns the directories that may hold a new store, best first.
    ///
    /// The best is near `daemon_dir`, where an operator already expects files that only root can
    /// read. The next is the farthest from the data, whose parent is often archived too.
    fn parents(&self, device: u64, daemon_dir: &Path) -> Vec<File> {
        let open = |path: &Path| {
            let handle = open_directory(path).ok()?;
            let metadata = handle.metadata().ok()?;
            // The copies of data in a temporary directory stay in that directory.
            let is_public = metadata.mode() & 0o1002 == 0o1002;
            (metadata.dev() == device && !is_public).then(|| (path.to_owned(), metadata, handle))
        };
        let system = resolve_install_path(Path::new(SYSTEM_PARENT));
        let system = open(&system).filter(|_| daemon_dir.starts_with(&system));
        let ancestors = self.data_dir.ancestors().skip(1).map_while(open);
        let mut parents = Vec::from_iter(ancestors.chain(system));
        parents.retain(|(it, ..)| !it.starts_with(daemon_dir) && !it.starts_with(&self.data_dir));
        parents.sort_by_key(|(path, metadata, _)| {
            let depth = path.components().count().cast_signed();
            let is_near = daemon_dir.starts_with(path);
            let distance = if is_near { -depth } else { depth };
            (!is_exclusive(metadata), distance)
        });
        parents.into_iter().map(|(.., handle)| handle).collect()
    }

    /// Makes sure that there is a store in the best place. The `existing` ones move out of the data
    /// directory if a rename can do that.
    pub(crate) fn establish(&self, existing: &[Directory], daemon_dir: &Path) -> Result<(), Error> {
        let mut is_outside = existing.iter().any(|it| !it.is_inside);
        if let Some(identity) = &self.identity {
            let name = [PREFIX, &self.label(), &identity.inode, &identity.birth].join("@");
            let parents = self.parents(identity.device, &resolve_install_path(daemon_dir));
            for store in existing.iter().filter(|it| it.is_inside) {
                let move_to = |it| files::rename_durably(&store.entry(), &unused(it, &name));
                is_outside |= parents.iter().any(|it| move_to(it).is_ok());
            }
            is_outside = is_outside || parents.iter().any(|it| create(it, &name).is_ok());
        }
        if is_outside || existing.iter().any(|it| !migration::is_old(it)) {
            return Ok(());
        }
        let created = open_directory(&self.data_dir).and_then(|it| create(&it, PREFIX));
        created.map_err(io_context("create", &self.data_dir.join(PREFIX)))
    }
}

impl Directory {
    /// Returns a path for renaming or removing the store.
    pub(crate) fn entry(&self) -> PathBuf {
        path_of(&self.parent).join(self.path.file_name().unwrap_or_default())
    }
}

/// Whether only this process's user and group can write to a directory.
fn is_exclusive(metadata: &Metadata) -> bool {
    let is_own_group = metadata.gid() == getegid().as_raw();
    let others = if is_own_group { 0o002 } else { 0o022 };
    metadata.uid() == geteuid().as_raw() && metadata.mode() & others == 0
}

fn create(parent: &File, name: &str) -> io::Result<()> {
    let path = unused(parent, name);
    fs::DirBuilder::new().mode(0o700).create(path)
}

/// Returns the path of `name` in `parent`, with a number if that name is taken.
fn unused(parent: &File, name: &str) -> PathBuf {
    let (mut path, mut number) = (path_of(parent).join(name), 1_u64);
    while fs::symlink_metadata(&path).is_ok() {
        number += 1;
        path = path_of(parent).join(format!("{name}@{number}"));
    }
    path
}
