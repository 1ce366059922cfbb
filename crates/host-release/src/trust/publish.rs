//! Copies a signed release repository to the directory that a web server serves.
//!
//! The repository follows The Update Framework (TUF). Clients start at `timestamp.json`, so it is
//! written last, after every file that it refers to (TUF 1.0, section 6.2).

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{entries, parent};
use aegis_updates_model::base::digest::Digest;
use anyhow::{Context as _, bail};
use tempfile::NamedTempFile;

use super::keys::digest;

const TIMESTAMP: &str = "metadata/timestamp.json";

/// Copies the new files and returns a one-line summary. Fails without changing anything if `to` has
/// metadata that `from` lacks.
pub fn publish(from: &Path, to: &Path) -> anyhow::Result<String> {
    if !from.join(TIMESTAMP).is_file() {
        bail!(
            "{} is not a release repository; create one with \
             `aegis-updates release init DIRECTORY --root-key ROOT_KEY --key KEY`",
            from.display()
        );
    }
    let differs = |name: &PathBuf| match (digest(&from.join(name)), digest(&to.join(name))) {
        (Ok(source), Ok(published)) => source != published,
        _ => from != to,
    };
    if let Some(name) = immutable_files(to, "metadata")?.into_iter().find(differs) {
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

/// Copies a file atomically and durably, and makes it world-readable.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(parent(to))?;
    let mut temp_file = NamedTempFile::new_in(parent(to))?;
    io::copy(&mut File::open(from)?, &mut temp_file)?;
    temp_file
        .as_file()
        .set_permissions(Permissions::from_mode(0o644))?;
    temp_file.as_file().sync_all()?;
    temp_file.persist(to)?;
    File::open(parent(to))?.sync_all()
}

#[cfg(test)]
mod tests {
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
}
