//! The aegis-updates side of `cargo xtask bench`: builds and runs the ignored tests that take the
//! measurements.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::dist;
use crate::executables::{Build, build_test};
use crate::setup::BuildEnv;
use crate::shell::{Failure, capture_stdout, cargo, error_at, log, run};

/// The benchmark binaries. All are built up front, so that no compilation overlaps a measurement.
pub struct Benchmarks {
    /// The daemon as packaged for hosts. The benchmarks in `e2e_tests` start it.
    daemon_binary: PathBuf,
    e2e_tests: PathBuf,
    /// This binary and the next run members in-process, so they use the release profile.
    cluster_tests: PathBuf,
    api_tests: PathBuf,
}

impl Benchmarks {
    pub fn build(build_env: &BuildEnv) -> Result<Self, Failure> {
        Ok(Self {
            daemon_binary: dist::program(build_env, dist::DIST_PROFILE)?,
            e2e_tests: build_test(build_env, "e2e", Build::Dev)?,
            cluster_tests: build_test(build_env, "cluster", Build::Release)?,
            api_tests: build_test(build_env, "api", Build::Release)?,
        })
    }

    /// Runs the benchmark `name` on real daemons with one extra environment variable, and returns
    /// its output. `UPDATER` tells it which daemon binary to start.
    pub fn run_daemon_benchmark(
        &self,
        name: &str,
        (variable, value): (&str, &str),
    ) -> Result<String, Failure> {
        capture_stdout(
            test_command(&self.e2e_tests, name)
                .env(variable, value)
                .env("UPDATER", &self.daemon_binary),
        )
    }

    /// Measures committed writes for aegis-updates and for the etcd leader at the given address.
    pub fn run_commits(&self, etcd: &str) -> Result<String, Failure> {
        capture_stdout(test_command(&self.cluster_tests, "measure::commits").env("ETCD", etcd))
    }

    /// Runs a benchmark of how cost grows with the number of nodes or plans.
    pub fn run_growth(&self, name: &str) -> Result<String, Failure> {
        capture_stdout(&mut test_command(&self.api_tests, name))
    }
}

/// Returns the command that runs one ignored test.
fn test_command(executable: &Path, name: &str) -> Command {
    log(name);
    let mut command = Command::new(executable);
    command.args(["--ignored", "--exact", name, "--nocapture"]);
    command
}

/// Returns the seconds that `cargo xtask demo` takes in a fresh clone of `HEAD`. Only RocksDB is
/// already built.
pub fn time_demo(build_env: &BuildEnv) -> Result<f64, Failure> {
    let clone = std::env::temp_dir().join(format!("aegis-updates-bench-{}", std::process::id()));
    run(Command::new("git")
        .args(["clone", "--quiet"])
        .arg(build_env.workspace())
        .arg(&clone))?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the benchmark measures real time"
    )]
    let started = Instant::now();
    let result = capture_stdout(
        cargo()
            .args(["xtask", "demo"])
            .current_dir(&clone)
            .env_remove("CARGO_TARGET_DIR"),
    );
    let elapsed = started.elapsed();
    fs::remove_dir_all(&clone).map_err(error_at(clone.display()))?;
    result.map(|_| elapsed.as_secs_f64())
}
