//! Copies the installed binary's owner, mode and extended attributes to its replacement. The update
//! fails if any of them cannot be preserved.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use aegis_updates_host_os::files::errno_context;
use rustix::fs::{Gid, Uid, XattrFlags};

use crate::binary::Error;
use crate::binary::plain_file::apply_error;

/// Attributes that are not copied. The kernel assigns them to each file from its own policy.
const KERNEL_MANAGED: [&[u8]; 1] = [b"security.selinux"];

/// Copies the attributes of `installed` to `new`. The owner is set first, because changing it
/// clears the set-ID bits and capabilities. `path` is used only in errors.
pub fn preserve(installed: &File, new: &File, path: &Path) -> Result<(), Error> {
    let wanted = installed.metadata().map_err(apply_error("stat", path))?;
    let current = new.metadata().map_err(apply_error("stat", path))?;
    if (wanted.uid(), wanted.gid()) != (current.uid(), current.gid()) {
        let (owner, group) = (Uid::from_raw(wanted.uid()), Gid::from_raw(wanted.gid()));
        rustix::fs::fchown(new, Some(owner), Some(group)).map_err(|errno| {
            let what = format!("owner {}:{}", wanted.uid(), wanted.gid());
            not_preserved(path, what, errno.into())
        })?;
    }
    new.set_permissions(wanted.permissions()).map_err(|error| {
        let what = format!("mode {:o}", wanted.permissions().mode() & 0o7777);
        not_preserved(path, what, error)
    })?;
    for name in xattr_names(installed, path)? {
        let value = value(installed, &name, path)?;
        rustix::fs::fsetxattr(new, name.as_slice(), &value, XattrFlags::empty()).map_err(
            |errno| {
                let what = format!("extended attribute {}", String::from_utf8_lossy(&name));
                not_preserved(path, what, errno.into())
            },
        )?;
    }
    Ok(())
}

/// Whether `new` already has all the attributes of `installed`.
pub(crate) fn are_preserved(installed: &File, new: &File, path: &Path) -> Result<bool, Error> {
    let wanted = installed.metadata().map_err(apply_error("stat", path))?;
    let current = new.metadata().map_err(apply_error("stat", path))?;
    let owner_and_mode = |metadata: &Metadata| (metadata.uid(), metadata.gid(), metadata.mode());
    if owner_and_mode(&wanted) != owner_and_mode(&current) {
        return Ok(false);
    }
    for name in xattr_names(installed, path)? {
        let is_equal = value(new, &name, path)
            .is_ok_and(|actual| value(installed, &name, path).is_ok_and(|wanted| wanted == actual));
        if !is_equal {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether running `file` grants rights, through a set-ID bit or capabilities.
pub(crate) fn is_privileged(file: &File, path: &Path) -> Result<bool, Error> {
    let mode = file.metadata().map_err(apply_error("stat", path))?.mode();
    let names = xattr_names(file, path)?;
    Ok(mode & 0o6000 != 0 || names.iter().any(|name| name == b"security.capability"))
}

fn xattr_names(file: &File, path: &Path) -> Result<Vec<Vec<u8>>, Error> {
    let list = match read_xattr_buffer(|buffer| rustix::fs::flistxattr(file, buffer)) {
        Ok(list) => list,
        // This file system does not support extended attributes, so there are none to copy.
        Err(rustix::io::Errno::OPNOTSUPP) => return Ok(Vec::new()),
        Err(errno) => {
            return Err(apply_error("list the extended attributes of", path)(
                errno.into(),
            ));
        }
    };
    let names = list.split(|byte| *byte == 0);
    Ok(names
        .filter(|name| !name.is_empty() && !KERNEL_MANAGED.contains(name))
        .map(<[u8]>::to_vec)
        .collect())
}

fn value(file: &File, name: &[u8], path: &Path) -> Result<Vec<u8>, Error> {
    read_xattr_buffer(|buffer| rustix::fs::fgetxattr(file, name, buffer))
        .map_err(errno_context("read an extended attribute of", path))
        .map_err(Error::Applying)
}

/// Calls `read` with a 64 KiB buffer, the kernel's limit for both an attribute value and the list
/// of names.
fn read_xattr_buffer(
    read: impl FnOnce(&mut [u8]) -> Result<usize, rustix::io::Errno>,
) -> Result<Vec<u8>, rustix::io::Errno> {
    let mut buffer = vec![0; 64 * 1024];
    let length = read(&mut buffer)?;
    buffer.truncate(length);
    Ok(buffer)
}

fn not_preserved(path: &Path, what: String, source: io::Error) -> Error {
    Error::AttributeNotPreserved {
        path: path.to_owned(),
        what,
        source,
    }
}
