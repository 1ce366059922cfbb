//! Checks that `adopt` chooses the same names, paths and ports as the previous release. Operators
//! have them in scripts, firewall rules and load balancers. See `docs/internals/released-builds.md`.

use std::fs;
use std::path::Path;

use crate::host_setups::host::Host;

/// With `RECORD=1`, also replaces the released choices with the package's.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_adopt_keeps_its_names_and_paths() {
    let interfaces = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interfaces");
    let host = Host::boot();
    host.copy(&interfaces.join("adopt.sh"), "/var/tmp/adopt.sh");
    host.run("TEST_HOST=1 ./adopt.sh > adopt.txt 2> adopt.log || { cat adopt.log; exit 1; }");
    let current = host.run("cat adopt.txt");

    let path = interfaces.join("released/adopt.txt");
    let recorded = fs::read_to_string(&path).unwrap();
    assert!(!recorded.is_empty(), "adopt.txt is empty");
    let missing = difference(&recorded, &current);
    assert!(
        missing.is_empty(),
        "these released choices have changed (see docs/reference/stability.md):\n{}",
        missing.join("\n")
    );
    if std::env::var_os("RECORD").is_some() {
        fs::write(path, current.trim_end().to_owned() + "\n").unwrap();
    }
}

/// Returns the lines of `text` that `other` does not have.
fn difference<'a>(text: &'a str, other: &str) -> Vec<&'a str> {
    text.lines()
        .filter(|line| !other.lines().any(|candidate| candidate == *line))
        .collect()
}
