//! Checks the product as it is released, without the `testing` feature.

use aegis_updates_rocksdb_build::cache_home;

use crate::setup::{BuildEnv, is_ci, lint_level};
use crate::shell::{Failure, run};

/// Lints the product and builds its API documentation.
///
/// It has its own target directory, because it shares little with the tests' build. CI runs in a
/// fresh clone, so it keeps that directory in the user's cache.
pub fn check(build_env: &BuildEnv) -> Result<(), Failure> {
    let target = match is_ci() {
        true => cache_home()?.join("aegis-updates/release-check"),
        false => build_env.target_directory().join("release-check"),
    };
    let cargo = || {
        let mut command = build_env.test_cargo();
        command.env("CARGO_TARGET_DIR", &target);
        command
    };
    if is_ci() {
        // Cargo compares modification times, which say nothing about another clone's files.
        run(cargo().args(["clean", "--workspace"]))?;
    }
    // This runs Clippy. After `cargo clippy`, `cargo doc` would check every crate again.
    run(cargo().args(["check", "--lib", "--bins"]))?;
    run(cargo()
        .args(["doc", "--no-deps", "--lib"])
        .env("RUSTDOCFLAGS", lint_level()))
}

#[cfg(test)]
mod tests {
    use crate::shell::{capture_stdout, cargo};

    #[test]
    fn only_dev_dependencies_enable_fail_points() {
        let has_fail_points = |edges| {
            let tree = capture_stdout(
                cargo()
                    .args(["tree", "--locked", "--workspace", "--edges", edges])
                    .args([
                        "--invert=aegis-updates-fail-point",
                        "--depth=0",
                        "--format={f}",
                    ]),
            );
            tree.unwrap().contains("testing")
        };
        assert!(!has_fail_points("normal,build"));
        assert!(has_fail_points("normal,build,dev"));
    }

    #[test]
    fn only_the_daemon_feature_builds_rocksdb_and_the_host_agent() {
        for (features, is_expected) in [("", false), ("cli", false), ("daemon", true)] {
            let tree = capture_stdout(
                cargo()
                    .args(["tree", "--locked", "--package=aegis-updates"])
                    .args(["--edges=normal,build", "--prefix=none"])
                    .args(["--no-default-features", "--features", features]),
            );
            let tree = tree.unwrap();
            for package in [
                "aegis-updates-host",
                "aegis-updates-host-managers",
                "librocksdb-sys",
                "openraft",
            ] {
                let is_built = tree.split_whitespace().any(|word| word == package);
                assert_eq!(
                    is_built, is_expected,
                    "{package} with features {features:?}"
                );
            }
        }
    }
}
