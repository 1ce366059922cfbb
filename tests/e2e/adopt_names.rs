//! Checks that `adopt` chooses the same names, paths and ports as every release did. Operators have
//! them in scripts, firewall rules and load balancers. See `docs/internals/released-builds.md`.

use std::fs;
use std::path::Path;

use crate::host_setups::host::Host;

/// With `RELEASE=COMMIT`, first records the package's choices as those of that release.
#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_adopt_keeps_its_names_and_paths() {
    let interfaces = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/interfaces");
    let host = Host::boot();
    host.copy(&interfaces.join("adopt.sh"), "/var/tmp/adopt.sh");
    host.run("TEST_HOST=1 ./adopt.sh > adopt.txt 2> adopt.log || { cat adopt.log; exit 1; }");
    let current = host.run("cat adopt.txt");

    let released = interfaces.join("released");
    if let Some(commit) = std::env::var_os("RELEASE") {
        fs::write(released.join(commit).join("adopt.txt"), &current).unwrap();
    }
    let recorded: String = fs::read_dir(released)
        .unwrap()
        .filter_map(|release| fs::read_to_string(release.unwrap().path().join("adopt.txt")).ok())
        .collect();
    assert!(!recorded.is_empty(), "no release has adopt.txt");
    let missing: Vec<_> = recorded
        .lines()
        .filter(|line| !current.lines().any(|other| other == *line))
        .collect();
    assert!(
        missing.is_empty(),
        "these released choices have changed (see docs/reference/stability.md):\n{}",
        missing.join("\n")
    );
}
