//! Checks for what an ignored test needs. Each panics if its prerequisite is missing, so that the
//! test cannot pass without having run.

/// Panics unless this process runs as root.
#[track_caller]
pub fn require_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
}

/// Panics unless `program` is in `PATH`.
#[track_caller]
pub fn require_program(program: &str) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    assert!(
        std::env::split_paths(&path).any(|directory| directory.join(program).is_file()),
        "this test needs {program} in PATH; `cargo xtask test --real` installs it"
    );
}

/// Panics unless a daemon can add the firewall rules that refuse clients during a restart.
#[track_caller]
pub fn require_firewall() {
    require_root();
    require_program("nft");
}
