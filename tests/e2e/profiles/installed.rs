//! Finds the databases that `cargo xtask suites` installs.

use std::path::PathBuf;

const HELP: &str =
    "`cargo xtask suites profiles` installs the databases in ~/.cache/aegis-updates/field";

/// Returns the directory with a package's binaries. Panics if the package is not installed.
pub fn bin(package: &str, version: &str) -> PathBuf {
    let Some(root) = std::env::var_os("TESTED_DATABASES") else {
        panic!("TESTED_DATABASES is not set; {HELP}");
    };
    let bin = PathBuf::from(root).join(format!("{package}-{version}/bin"));
    assert!(
        bin.join(package).is_file(),
        "{} has no {package}; {HELP}",
        bin.display()
    );
    bin
}
