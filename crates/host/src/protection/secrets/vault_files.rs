//! Reads when the database last wrote its vault's files.
//!
//! Those times show, without a login, whether a run has stored secrets and whether they have changed since
//! an export. They can also be read after a crash. All reads fail if the daemon's systemd sandbox hides the
//! data directory.

use std::io;
use std::path::Path;

use aegis_updates_host_database::aegis;
use aegis_updates_host_os::ProcessIdentity;
use aegis_updates_model::data::carry::{MemoryState, Run};

use crate::protection::live_files::inspector;
use crate::protection::runs::run_of;

/// Returns when the vault's files were last written with secrets in them.
pub(super) fn vault_written_in(data_dir: &Path) -> io::Result<Option<u64>> {
    aegis::written_unix_ms(inspector(data_dir)?)
}

/// Returns when the vault's files were last written, either with secrets or as an empty vault. `run` is
/// only copied into the result.
pub(in crate::protection) fn memory_in(
    data_dir: &Path,
    run: Option<Run>,
) -> io::Result<MemoryState> {
    let inspect = inspector(data_dir)?;
    Ok(MemoryState {
        run,
        written_unix_ms: aegis::written_unix_ms(&inspect)?,
        emptied_unix_ms: aegis::emptied_unix_ms(&inspect)?.filter(is_witnessed),
    })
}

/// Whether this daemon was already running at `at_unix_ms`, the time at which the vault's file was emptied.
/// If not, the daemon cannot know which database process emptied the file, so `memory_in` ignores that
/// time.
pub(in crate::protection) fn is_witnessed(at_unix_ms: &u64) -> bool {
    let own = ProcessIdentity::from_pid(std::process::id()).and_then(run_of);
    own.is_some_and(|it| it.started_unix_ms <= *at_unix_ms)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use aegis_updates_host_os::unix_ms;

    use super::*;

    #[test]
    fn vault_that_was_emptied_before_the_daemon_started_is_no_evidence() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("vault")).unwrap();
        let file = File::create(directory.path().join("vault/vault.dat")).unwrap();
        file.set_len(42).unwrap();
        let now = UNIX_EPOCH + Duration::from_millis(unix_ms());
        let day = Duration::from_secs(86_400);
        for (emptied, is_evidence) in [(now - day, false), (now + day, true)] {
            file.set_modified(emptied).unwrap();
            let memory = memory_in(directory.path(), None).unwrap();
            assert_eq!(memory.emptied_unix_ms.is_some(), is_evidence);
        }
    }
}
