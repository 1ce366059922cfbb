//! Builds and runs the ignored tests that take the measurements for `cargo xtask bench`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::executables::{Build, build_test};
use crate::setup::BuildEnv;
use crate::shell::{Failure, capture_stdout, log};
use crate::{aegis_server, dist, old_etcd};

/// The benchmark binaries. All are built up front, so that no compilation overlaps a measurement.
pub struct Benchmarks {
    /// The paths to the packaged daemon and to the databases, for the benchmarks in `e2e_tests`.
    programs: [(&'static str, PathBuf); 3],
    e2e_tests: PathBuf,
    /// This binary and the next run members in-process.
    cluster_tests: PathBuf,
    api_tests: PathBuf,
}

impl Benchmarks {
    pub fn build(build_env: &BuildEnv) -> Result<Self, Failure> {
        let old_etcd =
            old_etcd::program().ok_or_else(|| Failure("an older etcd is required".to_owned()))?;
        Ok(Self {
            programs: [
                ("UPDATER", dist::program(build_env)?),
                (
                    aegis_server::ENV_VAR,
                    aegis_server::ensure_servers(build_env)?,
                ),
                (old_etcd::ENV_VAR, old_etcd),
            ],
            e2e_tests: build_test(build_env, "e2e", Build::Benchmark)?,
            cluster_tests: build_test(build_env, "cluster", Build::Benchmark)?,
            api_tests: build_test(build_env, "api", Build::Benchmark)?,
        })
    }

    /// Runs the benchmark `name` on real daemons with these environment variables, and returns its
    /// output.
    pub fn run_daemon_benchmark(
        &self,
        name: &str,
        variables: &[(&str, &str)],
    ) -> Result<String, Failure> {
        measure(
            test_command(&self.e2e_tests, name)
                .envs(self.programs.clone())
                .envs(variables.iter().copied()),
        )
    }

    /// Measures committed writes for aegis-updates and for etcd.
    pub fn run_commits(&self) -> Result<String, Failure> {
        measure(&mut test_command(&self.cluster_tests, "measure::commits"))
    }

    /// Measures how cost grows with the number of nodes.
    pub fn run_growth(&self) -> Result<String, Failure> {
        measure(&mut test_command(&self.api_tests, "growth::nodes"))
    }
}

/// Runs a benchmark and returns its output. Logs the lines that have samples and profiles.
fn measure(command: &mut Command) -> Result<String, Failure> {
    let output = capture_stdout(command)?;
    output
        .lines()
        .filter(|line| line.contains("measure ") || line.contains("samples: "))
        .for_each(log);
    Ok(output)
}

/// Returns the command that runs one ignored test.
fn test_command(executable: &Path, name: &str) -> Command {
    log(name);
    let mut command = Command::new(executable);
    command.args(["--ignored", "--exact", name, "--nocapture"]);
    command
}
