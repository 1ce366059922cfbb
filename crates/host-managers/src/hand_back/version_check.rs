//! The command that keeps a node from returning to a shared binary that is older than its own.
//!
//! The operator may run the steps long after the package is gone, so the check is a script that stays
//! on the host.

use std::fmt;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{files, shell_quote};

/// Root runs the script, so it is not stored beside a binary, whose directory another user may own.
pub(super) const SCRIPT_PATH: &str = "/opt/aegis-updates/check-version.sh";
const SCRIPT: &str = include_str!("check_version.sh");

#[derive(Debug, Clone)]
pub struct VersionCheck {
    pub(super) script: PathBuf,
    pub(super) shared: PathBuf,
    pub(super) own: PathBuf,
}

impl VersionCheck {
    /// Writes the script. Blocking.
    pub(super) fn install(&self) -> io::Result<()> {
        let directory = files::parent(&self.script);
        if !directory.exists() {
            DirBuilder::new().mode(0o755).create(directory)?;
            // The script runs the binaries there as another user, whatever the umask is.
            fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        }
        files::write_durably(&self.script, SCRIPT.as_bytes(), 0o644).map_err(|it| it.source)
    }
}

impl fmt::Display for VersionCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        let [script, shared, own] = [&self.script, &self.shared, &self.own].map(|it| quote(it));
        write!(f, "bash {script} {shared} {own}")
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn run(prepare: impl Fn(&VersionCheck)) -> Result<(), String> {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::set_permissions(root, Permissions::from_mode(0o755)).unwrap();
        let check = VersionCheck {
            script: root.join("copies/check.sh"),
            shared: root.join("shared binary"),
            own: root.join("own"),
        };
        check.install().unwrap();
        prepare(&check);
        let mut shell = Command::new("sh");
        let output = shell.args(["-c", &check.to_string()]).output().unwrap();
        assert_eq!(fs::read_dir(root.join("copies")).unwrap().count(), 1);
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    #[test]
    fn only_a_shared_binary_that_is_known_not_to_be_older_passes() {
        for (shared, own, refusal) in [
            ("0.3.0", "0.3.0", None),
            ("0.3.0+rebuilt", "0.3.0", None),
            ("0.10.0", "0.9.0", None),
            ("0.3.0", "0.3.0-rc.1", None),
            ("0.2.6", "0.3.0", Some("is version 0.2.6")),
            ("0.3.0-rc.1", "0.3.0", Some("is version 0.3.0-rc.1")),
            ("none", "0.3.0", Some("Cannot compare")),
            ("0.3.0", "none", Some("Cannot compare")),
        ] {
            let result = run(|check| {
                for (path, version) in [(&check.shared, shared), (&check.own, own)] {
                    fs::write(path, format!("#!/bin/sh\necho db {version}")).unwrap();
                }
            });
            match refusal {
                Some(text) => assert!(result.unwrap_err().contains(text), "{shared} {own}"),
                None => assert_eq!(result, Ok(()), "{shared} {own}"),
            }
        }
    }
}
