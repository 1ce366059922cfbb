//! Tests the start lock across swaps of the binary.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use aegis_updates_host_os::start_lock::{is_locked, lock_file_path, unlock};
use aegis_updates_host_os::testing::installed_mode;
use aegis_updates_host_os::{Install, files};
use aegis_updates_model::base::digest::Digest;

use crate::binary::{apply_before, apply_binary, discard, prepare};

/// Covers every locked and unlocked combination of two swaps, where the second may miss its
/// deadline.
#[tokio::test]
async fn locked_binary_cannot_start_and_unlock_restores_mode() {
    for case in 0..8 {
        // The three bits of `case` select whether each swap is locked and whether the second is
        // late.
        let [first_locked, second_locked, is_late] = [1, 2, 4].map(|bit| case & bit != 0);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server");
        let install = Install::from(&path);
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o714)).unwrap();
        for (source, locked, is_late) in [
            ("/bin/true", first_locked, false),
            ("/bin/false", second_locked, is_late),
        ] {
            let digest = Digest::of(&fs::read(source).unwrap());
            let mut next = prepare(Path::new(source), &install, &digest).await.unwrap();
            next.set_locked(locked).await.unwrap();
            if is_late {
                // A deadline of 0 has always passed.
                drop(apply_before(&next, Some(0)).await.unwrap_err())
            } else {
                apply_binary(&next).await.unwrap();
            }
        }
        discard(&install).await.unwrap();
        let locked = if is_late { first_locked } else { second_locked };
        let started = Command::new(&path).status();
        let is_denied = started.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
        assert_eq!(
            [
                is_locked(&install),
                is_denied,
                lock_file_path(&install).exists()
            ],
            [locked; 3],
            "{case}"
        );
        unlock(&install).unwrap();
        assert_eq!(installed_mode(&install), Some(0o714), "{case}");
        assert_eq!(files::entries(directory.path()).unwrap(), [path]);
    }
}
