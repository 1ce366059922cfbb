//! Releases of several files: each lies unpacked beside the link that leads to the installed one, under the digest of its
//! program. Putting one in place, or back, is one rename of that link.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;

use super::blame;
use super::extract::extract;
use crate::binary::{Error, Fault, elf, verify};
use crate::files;
use crate::files::at;
use crate::install::Install;

/// While an archive is being unpacked.
const PART: &str = "part";
/// The program's directory may lie that deep in an archive.
const DEPTH_MAX: usize = 3;

/// Unpacks the archive, unless this release lies there already. Gives the path of its program. Blocking.
pub fn unpack(archive: &Path, install: &Install, program: &Digest) -> Result<PathBuf, Error> {
    let Some(place) = install.releases() else {
        return Err(Error::NotPlain {
            path: install.program().to_owned(),
            why: "is installed as a single file; set `database.release_link` to use multi-file releases",
        });
    };
    fs::create_dir_all(&place).map_err(io("create the directory", &place))?;
    remember(install)?;
    let whole = place.join(program.to_string());
    let there = install.program_of(&whole);
    if there.exists() && verify::verify(&there, program).is_ok() {
        return Ok(there);
    }
    let part = place.join(PART);
    for left in [&part, &whole] {
        remove(left)?;
    }
    fs::create_dir(&part).map_err(io("create the directory", &part))?;
    let opened = File::open(archive).map_err(io("open", archive))?;
    extract(&opened, &part).map_err(|error| blame(&error, "unpack into", &part))?;
    let root = root_with(&part, install, program, DEPTH_MAX)?.ok_or_else(|| {
        let inside = install.program_of(Path::new(""));
        let why = format!(
            "it contains no {} with the expected digest",
            inside.display()
        );
        Error::Archive {
            fault: Fault::NoProgram,
            why,
        }
    })?;
    let installed = install.program_of(install.replaced());
    let owner = fs::metadata(files::parent(&installed)).ok();
    settle(&root, &root, owner.map(|owner| (owner.uid(), owner.gid())))?;
    let file = install.program_of(&root);
    elf::check(&File::open(&file).map_err(io("open", &file))?, &file)?;
    files::rename_durably(&root, &whole).map_err(Error::Staging)?;
    remove(&part)?;
    Ok(there)
}

/// To where the link leads now. Blocking.
pub fn root(install: &Install) -> Result<PathBuf, Error> {
    let link = install.replaced();
    let is_link = fs::symlink_metadata(link).map_err(io("stat", link))?;
    if !is_link.is_symlink() {
        return Err(Error::NotPlain {
            path: link.to_owned(),
            why: "is not a symbolic link; rename the directory and create a link to it at this path",
        });
    }
    link.canonicalize().map_err(io("follow", link))
}

/// What lies there now can be put back later, wherever that is. Blocking.
pub fn remember(install: &Install) -> Result<(), Error> {
    let Some(place) = install.releases() else {
        return Ok(());
    };
    let root = root(install)?;
    let program = install.program_of(&root);
    let opened = File::open(&program).map_err(io("open", &program))?;
    let digest = verify::digest_of(&opened).map_err(io("read", &program))?;
    fs::create_dir_all(&place).map_err(io("create the directory", &place))?;
    let known = place.join(digest.to_string());
    if known.exists() {
        return Ok(());
    }
    // A link that leads nowhere any more.
    remove(&known)?;
    symlink(&root, &known).map_err(io("create", &known))?;
    files::sync_parent(&known).map_err(Error::Staging)
}

/// The directory of a release that lies here. Blocking.
pub fn root_of(program: &Digest, install: &Install) -> Result<PathBuf, Error> {
    remember(install)?;
    let place = install.releases().unwrap_or_default();
    let whole = place.join(program.to_string());
    whole.canonicalize().map_err(io("follow", &whole))
}

/// Removes all but the `kept` newest, those that are `needed`, and the installed one. Of directories that somebody else made
/// only the note goes. Gives how many. Blocking.
pub fn prune(install: &Install, needed: &BTreeSet<Digest>, kept: usize) -> Result<usize, Error> {
    let Some(place) = install.releases().filter(|place| place.exists()) else {
        return Ok(0);
    };
    let installed = install.replaced().canonicalize().ok();
    let mut found = Vec::new();
    for entry in fs::read_dir(&place).map_err(io("list", &place))?.flatten() {
        let name = entry.file_name();
        let digest: Option<Digest> = name.to_str().and_then(|name| name.parse().ok());
        let is_used = entry.path().canonicalize().ok() == installed;
        if let (Some(digest), false) = (digest, is_used)
            && !needed.contains(&digest)
            && let Ok(known) = entry.path().symlink_metadata()
        {
            found.push((known.ctime(), known.ctime_nsec(), entry.path()));
        }
    }
    found.sort();
    let surplus = found.len().saturating_sub(kept);
    found
        .iter()
        .take(surplus)
        .try_for_each(|(_, _, path)| remove(path))?;
    // Only an empty one can be removed so: then nothing of ours is left.
    let _ = fs::remove_dir(&place);
    Ok(surplus)
}

/// In which directory of the archive the release begins: most have one that is called like it.
fn root_with(
    directory: &Path,
    install: &Install,
    program: &Digest,
    depth: usize,
) -> Result<Option<PathBuf>, Error> {
    let file = install.program_of(directory);
    let is_plain = fs::symlink_metadata(&file).is_ok_and(|known| known.is_file());
    if is_plain && verify::verify(&file, program).is_ok() {
        return Ok(Some(directory.to_owned()));
    }
    if depth == 0 {
        return Ok(None);
    }
    for entry in files::entries(directory).map_err(Error::Staging)? {
        if entry.is_dir()
            && !entry.is_symlink()
            && let Some(found) = root_with(&entry, install, program, depth - 1)?
        {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

/// Everything gets its owner and lasts. A link may not lead out of the release: what is there is not what was verified.
fn settle(path: &Path, root: &Path, owner: Option<(u32, u32)>) -> Result<(), Error> {
    let known = fs::symlink_metadata(path).map_err(io("stat", path))?;
    if let Some((user, group)) = owner.filter(|owner| *owner != (known.uid(), known.gid())) {
        lchown(path, Some(user), Some(group)).map_err(io("set the owner of", path))?;
    }
    if known.is_symlink() {
        let inside = path.canonicalize().is_ok_and(|to| {
            let root = root.canonicalize();
            root.is_ok_and(|root| to.starts_with(root))
        });
        return match inside {
            true => Ok(()),
            false => Err(Error::Archive {
                fault: Fault::Escapes,
                why: format!(
                    "{} is a broken link or points outside the release directory",
                    path.display()
                ),
            }),
        };
    }
    if known.is_dir() {
        for entry in files::entries(path).map_err(Error::Staging)? {
            settle(&entry, root, owner)?;
        }
    }
    let opened = File::open(path).map_err(io("open", path))?;
    opened.sync_all().map_err(io("sync", path))
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::symlink_metadata(path) {
        Ok(known) if known.is_dir() => fs::remove_dir_all(path).map_err(io("remove", path)),
        Ok(_) => files::remove_durably(path).map_err(Error::Staging),
        Err(_) => Ok(()),
    }
}

fn io(doing: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
    let failed = at(doing, path);
    move |error| Error::Staging(failed(error))
}
