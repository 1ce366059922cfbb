//! The aegis-updates side of `cargo xtask bench`: builds and runs the ignored tests that take the
//! measurements.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::dist;
use crate::executables::{Build, built};
use crate::setup::Ready;
use crate::step::{Failure, answer, at, cargo, run, say};

/// The benchmark binaries. All are built up front, so that no compilation overlaps a measurement.
pub struct Tests {
    /// The daemon as packaged for hosts. The `daemons` benchmarks start it.
    program: PathBuf,
    daemons: PathBuf,
    /// This binary and the next run members in-process, so they use the release profile.
    cluster: PathBuf,
    doors: PathBuf,
}

impl Tests {
    pub fn built(ready: &Ready) -> Result<Self, Failure> {
        Ok(Self {
            program: dist::program(ready, dist::SMALL)?,
            daemons: built(ready, "daemons", Build::Daily)?,
            cluster: built(ready, "cluster", Build::Released)?,
            doors: built(ready, "doors", Build::Released)?,
        })
    }

    pub fn of_daemons(
        &self,
        name: &str,
        (variable, value): (&str, &str),
    ) -> Result<String, Failure> {
        answer(
            test(&self.daemons, name)
                .env(variable, value)
                .env("UPDATER", &self.program),
        )
    }

    /// Measures committed writes for aegis-updates and for the etcd leader at the given address.
    pub fn commits(&self, etcd: &str) -> Result<String, Failure> {
        answer(test(&self.cluster, "measure::commits").env("ETCD", etcd))
    }

    pub fn growth(&self, name: &str) -> Result<String, Failure> {
        answer(&mut test(&self.doors, name))
    }
}

fn test(executable: &Path, name: &str) -> Command {
    say(name);
    let mut command = Command::new(executable);
    command.args(["--ignored", "--exact", name, "--nocapture"]);
    command
}

/// Returns the seconds that `cargo xtask demo` takes in a fresh clone of `HEAD`. Only RocksDB is
/// already built.
pub fn demo_s(ready: &Ready) -> Result<f64, Failure> {
    let clone = std::env::temp_dir().join(format!("aegis-updates-bench-{}", std::process::id()));
    run(Command::new("git")
        .args(["clone", "--quiet"])
        .arg(ready.workspace())
        .arg(&clone))?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the benchmark measures real time"
    )]
    let began = Instant::now();
    let played = answer(
        cargo()
            .args(["xtask", "demo"])
            .current_dir(&clone)
            .env_remove("CARGO_TARGET_DIR"),
    );
    let took = began.elapsed();
    fs::remove_dir_all(&clone).map_err(at(clone.display()))?;
    played.map(|_| took.as_secs_f64())
}
