//! Reads and creates offline copies of a release repository, for clusters that cannot reach it. A
//! copy is either the repository's directory or an archive of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::TARGETS_SIZE_MAX;
use anyhow::{Context as _, bail};
use flate2::Compression;
use flate2::write::GzEncoder;
use semver::Version;
use tempfile::NamedTempFile;

use super::editor::{LocalRepository, newest};
use crate::binary::archive;

impl LocalRepository {
    /// Returns the relative paths of a version's files, one for each platform.
    async fn version_files(&self, version: &Version) -> anyhow::Result<Vec<PathBuf>> {
        let (repository, _) = self.load().await?;
        let files = self.targets_of(&repository, version)?.into_iter();
        let files = files.map(|(name, target)| {
            let digest = hex::encode(&target.hashes.sha256);
            Path::new("targets").join(format!("{digest}.{}", name.resolved()))
        });
        Ok(files.collect())
    }
}

/// Returns the newest metadata in an offline copy, by file name.
pub fn metadata(copy: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let copy_name = copy.display();
    if copy.join("metadata").is_dir() {
        return LocalRepository::new(copy.to_owned()).newest_metadata();
    }
    if copy.is_dir() {
        bail!(
            "{copy_name} is not a release repository; specify the directory that contains `metadata` and `targets`"
        );
    }
    let file = File::open(copy).with_context(|| copy_name.to_string())?;
    let mut files = BTreeMap::new();
    let result = archive::for_each_file(&file, |name, bytes| {
        if let Some(name) = metadata_file_name(name) {
            files.insert(name, read_metadata_text(bytes)?);
            // Each edit of the repository leaves a targets file, and together they can take gigabytes.
            let names = newest(files.keys().cloned());
            files.retain(|name, _| names.contains(name));
        }
        // `None` continues with the next file.
        Ok(None::<()>)
    });
    result.with_context(|| copy_name.to_string())?;
    if files.is_empty() {
        bail!(
            "{copy_name} is not a release repository; the archive must contain the `metadata` and `targets` directories"
        );
    }
    Ok(files)
}

/// Returns the digests of the release files in an offline copy. They are taken from the file names
/// and are not verified.
pub fn files(copy: &Path) -> anyhow::Result<BTreeSet<Digest>> {
    let mut digests = BTreeSet::new();
    let mut collect_digest = |path: &Path| {
        let name = path.file_name().and_then(OsStr::to_str);
        digests.extend(name.and_then(|name| name.split('.').next()?.parse::<Digest>().ok()));
    };
    let location = || copy.display().to_string();
    if copy.is_dir() {
        let entries = std::fs::read_dir(copy.join("targets"))
            .into_iter()
            .flatten();
        entries
            .flatten()
            .for_each(|entry| collect_digest(&entry.path()));
    } else {
        let file = File::open(copy).with_context(location)?;
        let result = archive::for_each_file(&file, |name, _| {
            collect_digest(name);
            Ok(None::<()>)
        });
        result.with_context(location)?;
    }
    Ok(digests)
}

/// Writes a repository's newest metadata and the files of one version to the archive `out`,
/// atomically.
pub async fn pack(repository: &Path, version: &Version, out: &Path) -> anyhow::Result<()> {
    if out.exists() {
        bail!("{} already exists; choose another file name", out.display());
    }
    let editor = LocalRepository::new(repository.to_owned());
    let targets = editor.version_files(version).await?;
    let metadata = editor.newest_metadata()?.into_keys();
    let metadata = metadata.map(|name| Path::new("metadata").join(name));
    let location = || out.display().to_string();
    let out_dir = std::path::absolute(out)
        .with_context(location)?
        .with_file_name("");
    let temp_file = NamedTempFile::new_in(out_dir).with_context(location)?;
    let mut packed = tar::Builder::new(GzEncoder::new(&temp_file, Compression::fast()));
    for name in metadata.chain(targets) {
        let path = repository.join(&name);
        let added = packed.append_path_with_name(&path, &name);
        added.with_context(|| format!("failed to add {} to the archive", path.display()))?;
    }
    let finished = packed.into_inner().and_then(GzEncoder::finish);
    finished
        .and_then(|file| file.as_file().sync_all())
        .with_context(location)?;
    let persisted = temp_file.persist_noclobber(out);
    persisted.map_err(io::Error::from).with_context(location)?;
    Ok(())
}

/// Returns the file name if `path` is a JSON file in a `metadata` directory.
fn metadata_file_name(path: &Path) -> Option<String> {
    let is_in_metadata_dir = path.parent()?.file_name() == Some(OsStr::new("metadata"));
    let name = path.file_name()?.to_str()?;
    (is_in_metadata_dir && name.ends_with(".json")).then(|| name.to_owned())
}

/// Reads one metadata file. Fails if it exceeds the limit for the largest one.
fn read_metadata_text(bytes: &mut dyn Read) -> io::Result<String> {
    let mut read_metadata_text = String::new();
    let size_max = TARGETS_SIZE_MAX as u64;
    bytes
        .take(size_max + 1)
        .read_to_string(&mut read_metadata_text)?;
    if read_metadata_text.len() > TARGETS_SIZE_MAX {
        Err(io::Error::other(
            "the repository metadata exceeds the cluster's size limit",
        ))
    } else {
        Ok(read_metadata_text)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn archive_and_directory_yield_the_same_metadata() {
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
                .to_string()
                .contains("not a release repository")
        );
    }
}
