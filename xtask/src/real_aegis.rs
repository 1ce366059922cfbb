//! `cargo xtask real-aegis`: performs a rolling update of the real database, `aegis-server`,
//! between two versions behind HAProxy.
//!
//! Builds and caches both versions, then runs a test in `tests/e2e/real_aegis/under_load`. The
//! other tests of the real database use the same builds.

use std::process::Command;

use crate::shell::{Failure, run, succeeds};
use crate::{selection, setup};

const USAGE: &str = "usage: cargo xtask real-aegis [--keep]";

/// Required tools, as (program, version flag, Debian package). `aegis-server` needs `make` and
/// `perl` because it builds OpenSSL from source.
const TOOLS: [(&str, &str, &str); 3] = [
    ("haproxy", "-v", "haproxy"),
    ("make", "--version", "make"),
    ("perl", "--version", "perl"),
];

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let keeps_files = match arguments {
        [] => false,
        [flag] if flag == "--keep" => true,
        _ => return Err(Failure(USAGE.to_owned())),
    };
    let missing: Vec<&str> = TOOLS
        .into_iter()
        .filter(|(program, version_flag, _)| !succeeds(Command::new(program).arg(version_flag)))
        .map(|(_, _, package)| package)
        .collect();
    if !missing.is_empty() {
        return Err(Failure(format!(
            "tools needed for aegis-server and HAProxy are missing. Install them and try again:\n  sudo apt-get install --yes {}",
            missing.join(" ")
        )));
    }
    let build_env = setup::test_env()?;
    let mut tests = selection::row("real-aegis")?.test_command(&build_env)?;
    run(tests.envs(keeps_files.then_some(("KEEP", "1"))))
}
