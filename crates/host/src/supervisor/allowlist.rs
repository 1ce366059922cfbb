//! The file `allowed.json`, in which the daemon lists the binaries that the supervisor may start without being
//! asked, as after a crash or a reboot.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::Error;
use aegis_updates_host_os::json_file::{read, write};
use aegis_updates_model::base::digest::Digest;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Allowlist {
    digests: Vec<Digest>,
}

/// Writes the allowlist: the binaries that the supervisor may start without a request from the
/// daemon, in order of preference. Blocking.
pub fn write_allowlist(data_dir: &Path, digests: &[Digest]) -> Result<(), Error> {
    let allowed = Allowlist {
        digests: digests.to_vec(),
    };
    write(&allowlist_path(data_dir), &allowed)
}

/// Reads the allowlist. Returns `None` if no daemon has written one, in which case any installed
/// binary may run. Blocking.
pub(crate) fn read_allowlist(data_dir: &Path) -> Result<Option<Vec<Digest>>, Error> {
    let allowed: Option<Allowlist> = read(&allowlist_path(data_dir))?;
    Ok(allowed.map(|allowed| allowed.digests))
}

fn allowlist_path(data_dir: &Path) -> PathBuf {
    data_dir.join("allowed.json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowlist_may_be_missing_but_not_corrupt() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_allowlist(directory.path()).unwrap(), None);
        let digest = Digest::of(b"release");
        write_allowlist(directory.path(), &[digest]).unwrap();
        assert_eq!(
            read_allowlist(directory.path()).unwrap(),
            Some(vec![digest])
        );
        std::fs::write(allowlist_path(directory.path()), b"{").unwrap();
        assert!(read_allowlist(directory.path()).is_err());
    }
}
