//! Installs the lab's tools, and provides the package that it tests.

use std::fs;
use std::path::PathBuf;

use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, error_at, log};
use crate::{dist, packages};

/// The hosts see this machine's root directory, so their programs are installed here too.
pub const TOOLS: &[packages::Tool] = &[
    ("systemctl", "systemd"),
    // `doctor` uses `systemd-run --pipe`, which needs the system bus.
    ("/lib/systemd/system/dbus.socket", "dbus"),
    ("socat", "socat"),
    ("jq", "jq"),
    ("age", "age"),
];

/// Returns the package that `PACKAGE` names, or builds one. Two builds cannot run at once.
pub fn package_to_test(build_env: &BuildEnv) -> Result<PathBuf, Failure> {
    let Ok(path) = std::env::var("PACKAGE") else {
        return dist::package(build_env);
    };
    log(format!("testing {path}, because PACKAGE is set"));
    fs::canonicalize(&path).map_err(error_at(&path))
}

pub fn lab_env() -> Result<BuildEnv, Failure> {
    packages::install_missing(&[packages::STANDARD_TOOLS, TOOLS].concat())?;
    setup::test_env()
}
