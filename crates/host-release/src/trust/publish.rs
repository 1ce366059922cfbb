//! Copies a signed release repository to the directory that a web server serves.
//!
//! The repository follows The Update Framework (TUF). Clients start at `timestamp.json`, so it is
//! written last, after every file that it refers to (TUF 1.0, section 6.2).

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use aegis_updates_host_os::files::{entries, parent};
use aegis_updates_model::base::digest::Digest;
use anyhow::{Context as _, bail};
use tempfile::NamedTempFile;

use super::editor::newest;
use super::keys::digest;

const TIMESTAMP: &str = "metadata/timestamp.json";

/// Copies the new files and returns a one-line summary. Fails without copying anything if `to` has
/// metadata that `from` lacks.
///
/// Like `rsync`, it does not read an old file whose size and modification time match the source's.
pub fn publish(from: &Path, to: &Path) -> anyhow::Result<String> {
    if !from.join(TIMESTAMP).is_file() {
        bail!(
            "{} is not a release repository; create one with \
             `aegis-updates release init DIRECTORY --root-key ROOT_KEY --key KEY`",
            from.display()
        );
    }
    let published = immutable_files(to, "metadata")?;
    // The files that clients read now are always compared by content. They show whether `from` is a
    // different copy, even if a build system gives every file the same time.
    let names = published
        .iter()
        .filter_map(|name| name.file_name()?.to_str());
    let current = newest(names.map(str::to_owned));
    let differs = |name: &PathBuf| {
        let (source, target) = (from.join(name), to.join(name));
        if name == Path::new(TIMESTAMP) {
            return fs::read(source).ok() != fs::read(target).ok();
        }
        let is_current = current.iter().any(|it| name.ends_with(it));
        if !is_current && stamp(&source).is_some_and(|it| stamp(&target) == Some(it)) {
            return false;
        }
        match (digest(&source), digest(&target)) {
            (Ok(ours), Ok(theirs)) if ours == theirs => {
                if let Ok(file) = File::open(&target) {
                    copy_time(&source, &file);
                }
                false
            }
            _ => from != to,
        }
    };
    if let Some(name) = published.into_iter().find(differs) {
        bail!(
            "{} comes from another repository or from a newer copy of this one; sign and publish from that copy",
            to.join(name).display()
        );
    }
    let all = [
        immutable_files(from, "targets")?,
        immutable_files(from, "metadata")?,
        vec![TIMESTAMP.into()],
    ];
    let new_files: Vec<PathBuf> = all.into_iter().flatten().filter(differs).collect();
    for name in &new_files {
        let target = to.join(name);
        copy(&from.join(name), &target).with_context(|| target.display().to_string())?;
    }
    Ok(format!(
        "published to {}; new files: {}",
        to.display(),
        new_files.len()
    ))
}

/// Lists the immutable files in a subdirectory: those whose names start with a version or a digest.
/// This excludes a key file that was left there.
fn immutable_files(repository: &Path, subdirectory: &str) -> anyhow::Result<Vec<PathBuf>> {
    let directory = repository.join(subdirectory);
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let relative_path_if_immutable = |path: &PathBuf| {
        let name = path.file_name()?.to_str()?;
        let (prefix, _) = name.split_once('.')?;
        let is_immutable = prefix.parse::<u64>().is_ok() && name.ends_with(".json")
            || prefix.parse::<Digest>().is_ok();
        is_immutable.then(|| Path::new(subdirectory).join(name))
    };
    let all = entries(&directory)?;
    Ok(all.iter().filter_map(relative_path_if_immutable).collect())
}

/// Returns a file's size and modification time.
fn stamp(path: &Path) -> Option<(u64, SystemTime)> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.len(), metadata.modified().ok()?))
}

/// Gives `to` the modification time of `from`. If that fails, the next publication reads both.
fn copy_time(from: &Path, to: &File) {
    if let Some((_, modified)) = stamp(from) {
        let _ = to.set_modified(modified);
    }
}

/// Copies a file atomically and durably, and makes it world-readable.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(parent(to))?;
    let mut temp_file = NamedTempFile::new_in(parent(to))?;
    io::copy(&mut File::open(from)?, &mut temp_file)?;
    temp_file
        .as_file()
        .set_permissions(Permissions::from_mode(0o644))?;
    // The timestamp is replaced, and web caches revalidate it by its time.
    if !to.ends_with(TIMESTAMP) {
        copy_time(from, temp_file.as_file());
    }
    temp_file.as_file().sync_all()?;
    temp_file.persist(to)?;
    File::open(parent(to))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn publish_excludes_keys_and_stale_or_partial_updates() {
        let directory = tempfile::tempdir().unwrap();
        let [source, stale_copy, web] =
            ["own", "old", "web"].map(|name| directory.path().join(name));
        let write = |path: PathBuf, text: &str| {
            fs::create_dir_all(parent(&path)).unwrap();
            fs::write(path, text).unwrap();
        };
        let published_timestamp = || fs::read_to_string(web.join(TIMESTAMP)).unwrap();
        for name in [TIMESTAMP, "metadata/1.targets.json", "metadata/root.key"] {
            write(source.join(name), "1");
            write(stale_copy.join(name), "1");
        }
        // The first publication skips the private key.
        publish(&source, &web).unwrap();
        assert!(!web.join("metadata/root.key").exists());
        // Add a second release, and make the copy of its binary fail by putting a directory in its
        // place.
        let program = format!("targets/{}.aegis", Digest::of(b"2"));
        for name in [TIMESTAMP, "metadata/2.targets.json", &program] {
            write(source.join(name), "2");
        }
        fs::create_dir_all(web.join(&program)).unwrap();
        publish(&source, &web).unwrap_err();
        assert_eq!(
            published_timestamp(),
            "1",
            "the timestamp must not advance if a binary was not written"
        );
        // The retry succeeds. Publishing the outdated copy afterwards is rejected.
        fs::remove_dir(web.join(&program)).unwrap();
        assert!(publish(&source, &web).unwrap().ends_with("new files: 3"));
        assert!(
            publish(&stale_copy, &web)
                .unwrap_err()
                .to_string()
                .contains("newer copy")
        );
        assert_eq!(published_timestamp(), "2");
    }

    /// A change that keeps a file's size and time shows whether that file is read.
    #[test]
    fn publish_reads_only_current_metadata_and_touched_files() {
        let directory = tempfile::tempdir().unwrap();
        let [source, web] = ["own", "web"].map(|name| directory.path().join(name));
        let write = |path: PathBuf, text: &str, time: SystemTime| {
            fs::create_dir_all(parent(&path)).unwrap();
            fs::write(&path, text).unwrap();
            File::open(path).unwrap().set_modified(time).unwrap();
        };
        let program = format!("targets/{}.aegis", Digest::of(b"1"));
        let (old, current) = ("metadata/1.targets.json", "metadata/2.targets.json");
        let time = SystemTime::UNIX_EPOCH;
        for name in [TIMESTAMP, old, current, &program] {
            write(source.join(name), "1", time);
        }
        publish(&source, &web).unwrap();
        for name in [old, &program] {
            write(source.join(name), "2", time);
        }
        assert!(publish(&source, &web).unwrap().ends_with("new files: 0"));
        // A published binary that was overwritten is repaired.
        write(web.join(&program), "3", time + Duration::from_secs(1));
        assert!(publish(&source, &web).unwrap().ends_with("new files: 1"));
        write(source.join(current), "2", time);
        publish(&source, &web).unwrap_err();
    }
}
