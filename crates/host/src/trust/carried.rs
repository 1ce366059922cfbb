//! Reads and creates offline copies of a release repository, for clusters that cannot reach it. A
//! copy is either the repository's directory or an archive of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::limits::METADATA_SIZE_MAX;
use flate2::Compression;
use flate2::write::GzEncoder;
use semver::Version;
use tempfile::NamedTempFile;

use super::make::{Made, Workshop, newest};
use crate::binary::archive;

impl Workshop {
    /// Returns the relative paths of a version's files, one for each platform.
    async fn files_of(&self, version: &Version) -> Made<Vec<PathBuf>> {
        let (repository, _) = self.load().await?;
        let files = self.named(&repository, version)?.into_iter();
        let files = files.map(|(name, target)| {
            let digest = hex::encode(&target.hashes.sha256);
            Path::new("targets").join(format!("{digest}.{}", name.resolved()))
        });
        Ok(files.collect())
    }
}

/// Returns the newest metadata in an offline copy, by file name.
pub fn metadata(copy: &Path) -> Made<BTreeMap<String, String>> {
    let shown = copy.display();
    if copy.join("metadata").is_dir() {
        return Workshop::new(copy.to_owned()).newest();
    }
    if copy.is_dir() {
        return Err(format!(
            "{shown} is not a release repository; specify the directory that contains `metadata` and `targets`"
        ));
    }
    let file = File::open(copy).map_err(|error| format!("{shown}: {error}"))?;
    let mut files = BTreeMap::new();
    let read = archive::each_file(&file, |name, bytes| {
        if let Some(name) = of_metadata(name) {
            files.insert(name, text(bytes)?);
        }
        Ok(None::<()>)
    });
    read.map_err(|error| format!("{shown}: {error}"))?;
    if files.is_empty() {
        return Err(format!(
            "{shown} is not a release repository; the archive must contain the `metadata` and `targets` directories"
        ));
    }
    let names = newest(files.keys().cloned());
    Ok(names
        .into_iter()
        .filter_map(|name| files.remove_entry(&name))
        .collect())
}

/// Returns the digests of the release files in an offline copy. They are taken from the file names
/// and are not verified.
pub fn files(copy: &Path) -> Made<BTreeSet<Digest>> {
    let mut found = BTreeSet::new();
    let mut note = |path: &Path| {
        let name = path.file_name().and_then(OsStr::to_str);
        found.extend(name.and_then(|name| name.split('.').next()?.parse::<Digest>().ok()));
    };
    let unread = |error: &dyn Display| format!("{}: {error}", copy.display());
    if copy.is_dir() {
        let entries = std::fs::read_dir(copy.join("targets"))
            .into_iter()
            .flatten();
        entries.flatten().for_each(|entry| note(&entry.path()));
    } else {
        let file = File::open(copy).map_err(|error| unread(&error))?;
        let read = archive::each_file(&file, |name, _| {
            note(name);
            Ok(None::<()>)
        });
        read.map_err(|error| unread(&error))?;
    }
    Ok(found)
}

/// Writes a repository's newest metadata and the files of one version to the archive `out`,
/// atomically.
pub async fn pack(repository: &Path, version: &Version, out: &Path) -> Made<()> {
    if out.exists() {
        return Err(format!(
            "{} already exists; choose another file name",
            out.display()
        ));
    }
    let workshop = Workshop::new(repository.to_owned());
    let targets = workshop.files_of(version).await?;
    let metadata = workshop.newest()?.into_keys();
    let metadata = metadata.map(|name| Path::new("metadata").join(name));
    let unwritten = |error: io::Error| format!("{}: {error}", out.display());
    let beside = std::path::absolute(out)
        .map_err(unwritten)?
        .with_file_name("");
    let aside = NamedTempFile::new_in(beside).map_err(unwritten)?;
    let mut packed = tar::Builder::new(GzEncoder::new(&aside, Compression::fast()));
    for name in metadata.chain(targets) {
        let path = repository.join(&name);
        let added = packed.append_path_with_name(&path, &name);
        added
            .map_err(|error| format!("failed to add {} to the archive: {error}", path.display()))?;
    }
    let ended = packed.into_inner().and_then(GzEncoder::finish);
    ended
        .and_then(|file| file.as_file().sync_all())
        .map_err(unwritten)?;
    let named = aside.persist_noclobber(out);
    named.map(drop).map_err(|error| unwritten(error.error))
}

/// Returns the file name if `path` is a JSON file in a `metadata` directory.
fn of_metadata(path: &Path) -> Option<String> {
    let lies_there = path.parent()?.file_name() == Some(OsStr::new("metadata"));
    let name = path.file_name()?.to_str()?;
    (lies_there && name.ends_with(".json")).then(|| name.to_owned())
}

/// Reads one metadata file. Fails if it alone exceeds the cluster's limit for all metadata.
fn text(bytes: &mut dyn Read) -> io::Result<String> {
    let mut text = String::new();
    let most = METADATA_SIZE_MAX as u64;
    bytes.take(most + 1).read_to_string(&mut text)?;
    if text.len() > METADATA_SIZE_MAX {
        Err(io::Error::other(
            "the repository metadata exceeds the cluster's size limit",
        ))
    } else {
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn an_archive_says_what_the_directory_in_it_says() {
        let directory = tempfile::tempdir().unwrap();
        let repository = directory.path().join("releases");
        let files = [
            "metadata/1.root.json",
            "metadata/2.root.json",
            "metadata/9.targets.json",
            "metadata/10.targets.json",
            "metadata/timestamp.json",
            "targets/metadata.json",
        ];
        for file in files {
            let path = repository.join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, file).unwrap();
        }
        let archive = directory.path().join("releases.tar.gz");
        let mut tar = Command::new("tar");
        tar.arg("-czf")
            .arg(&archive)
            .arg("-C")
            .arg(directory.path());
        assert!(tar.arg("releases").status().unwrap().success());
        let packed = metadata(&archive).unwrap();
        assert_eq!(packed, metadata(&repository).unwrap());
        let names: Vec<&str> = packed.keys().map(String::as_str).collect();
        let newest = [
            "1.root.json",
            "10.targets.json",
            "2.root.json",
            "timestamp.json",
        ];
        assert_eq!(names, newest);
        let other = directory.path().join("other");
        std::fs::write(&other, "text").unwrap();
        assert!(
            metadata(&other)
                .unwrap_err()
                .contains("not a release repository")
        );
    }
}
