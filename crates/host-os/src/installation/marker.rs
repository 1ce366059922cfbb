//! The ownership marker: a file beside the install path that names the cluster which manages the
//! database. It keeps the daemons of two clusters from installing binaries at the same path.

use std::path::{Path, PathBuf};
use std::{fs, io};

use aegis_updates_fail_point::fail_point;
use aegis_updates_model::base::format::Versioned;
use aegis_updates_model::base::shell::shell_quote;
use serde::{Deserialize, Serialize};

use crate::storage::files::{self, io_context};
use crate::storage::{guarded, json_file};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    cluster: String,
}

/// The outcome of a successful `claim`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    New,
    AlreadyOurs,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}: {cause}", cause = .0.source)]
    Io(files::Error),
    #[error(
        "cluster {owner} manages this database, but the daemon's data directory belongs to cluster {asked}; \
         nothing was changed. Check that `node.data_dir` is not from another host or cluster. Only if cluster \
         {owner} is permanently gone, run `rm {}`",
        shell_quote(&.marker.to_string_lossy())
    )]
    Foreign {
        marker: PathBuf,
        owner: String,
        /// The cluster that the daemon's data directory belongs to.
        asked: String,
    },
    #[error(
        "{} is not a valid ownership marker; find out what wrote it, then remove it",
        .marker.display()
    )]
    Damaged { marker: PathBuf },
}

/// Marks the install path as owned by `cluster`. Safe against a concurrent claim. Blocking.
///
/// If a marker exists, nothing is written, so that a daemon can start on a full disk.
pub fn claim(install_path: &Path, cluster: &str) -> Result<Claim, Error> {
    if is_owned_by(install_path, cluster)? {
        return Ok(Claim::AlreadyOurs);
    }
    let marker = path(install_path);
    let contents = Marker {
        cluster: cluster.to_owned(),
    };
    let bytes = serde_json::to_vec(&Versioned::new(contents))
        .map_err(|error| Error::Io(io_context("encode", &marker)(io::Error::other(error))))?;
    // The name includes the PID, so that two daemons never write the same temporary file.
    let temporary = files::sibling_path(&marker, "", &format!(".{}", std::process::id()));
    files::write_durably(&temporary, &bytes, 0o644).map_err(Error::Io)?;
    // Unlike a rename, a hard link fails if the target exists, so the first daemon wins.
    fail_point("marker.before");
    let linked =
        guarded::entry(&temporary).and_then(|from| fs::hard_link(from, guarded::entry(&marker)?));
    fail_point("marker.linked");
    files::remove_durably(&temporary).map_err(Error::Io)?;
    match linked {
        Ok(()) => {
            files::sync_parent(&marker).map_err(Error::Io)?;
            Ok(Claim::New)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            if is_owned_by(install_path, cluster)? {
                Ok(Claim::AlreadyOurs)
            } else {
                Err(Error::Damaged { marker })
            }
        }
        Err(error) => Err(Error::Io(io_context("create", &marker)(error))),
    }
}

/// Returns `false` if the install path is unclaimed, and an error if another cluster owns it.
pub fn is_owned_by(install_path: &Path, cluster: &str) -> Result<bool, Error> {
    match owner(install_path)? {
        Some(owner) if owner != cluster => Err(Error::Foreign {
            marker: path(install_path),
            owner,
            asked: cluster.to_owned(),
        }),
        owner => Ok(owner.is_some()),
    }
}

/// Removes the marker if it names `cluster`. Blocking.
pub fn release(install_path: &Path, cluster: &str) -> Result<(), Error> {
    match owner(install_path)? {
        Some(owner) if owner == cluster => {
            files::remove_durably(&path(install_path)).map_err(Error::Io)
        }
        _ => Ok(()),
    }
}

/// Returns the cluster that owns the install path, or `None` if it is unclaimed.
pub fn owner(install_path: &Path) -> Result<Option<String>, Error> {
    let marker = path(install_path);
    let Some(bytes) = files::read_if_present(&marker).map_err(Error::Io)? else {
        return Ok(None);
    };
    match json_file::parse::<Marker>(&marker, &bytes) {
        Ok(contents) => Ok(Some(contents.cluster)),
        Err(error) if json_file::is_too_new(&error) => Err(Error::Io(error)),
        Err(_) => Err(Error::Damaged { marker }),
    }
}

/// Returns the path of the marker file.
pub fn path(install_path: &Path) -> PathBuf {
    files::sibling_path(install_path, ".", ".aegis-updates-cluster")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_cluster_cannot_claim() {
        let directory = tempfile::tempdir().unwrap();
        let install_path = directory.path().join("database");
        assert_eq!(owner(&install_path).unwrap(), None);
        assert_eq!(claim(&install_path, "c1").unwrap(), Claim::New);
        assert_eq!(claim(&install_path, "c1").unwrap(), Claim::AlreadyOurs);
        let refused = claim(&install_path, "c2");
        assert!(matches!(refused, Err(Error::Foreign { owner, .. }) if owner == "c1"));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn error_suggests_checking_the_data_dir_before_removal() {
        let directory = tempfile::tempdir().unwrap();
        let install_path = directory.path().join("database");
        claim(&install_path, "c1").unwrap();
        let message = claim(&install_path, "c2").unwrap_err().to_string();
        let position = |contents: &str| {
            message
                .find(contents)
                .unwrap_or_else(|| panic!("{contents}: {message}"))
        };
        assert!(position("node.data_dir") < position("rm "));
    }

    /// A directory blocks the temporary path, so a write fails as it would on a full disk.
    #[test]
    fn repeated_claim_writes_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let install_path = directory.path().join("database");
        claim(&install_path, "c1").unwrap();
        let suffix = format!(".{}", std::process::id());
        fs::create_dir(files::sibling_path(&path(&install_path), "", &suffix)).unwrap();
        assert_eq!(claim(&install_path, "c1").unwrap(), Claim::AlreadyOurs);
        let refused = claim(&install_path, "c2");
        assert!(matches!(refused, Err(Error::Foreign { .. })));
    }

    #[test]
    fn marker_needs_no_format_number() {
        let directory = tempfile::tempdir().unwrap();
        let install_path = directory.path().join("database");
        fs::write(path(&install_path), br#"{"cluster":"c1"}"#).unwrap();
        assert_eq!(claim(&install_path, "c1").unwrap(), Claim::AlreadyOurs);
    }

    #[test]
    fn damaged_marker_rejects_the_claim() {
        let directory = tempfile::tempdir().unwrap();
        let install_path = directory.path().join("database");
        fs::write(path(&install_path), b"{}").unwrap();
        assert!(matches!(
            claim(&install_path, "c1"),
            Err(Error::Damaged { .. })
        ));
    }
}
