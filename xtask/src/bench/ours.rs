//! Our side of the bench: the tests that measure, all compiled before anything is timed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::dist;
use crate::executables::{Build, built};
use crate::setup::Ready;
use crate::step::{Failure, answer, at, cargo, run, say};

pub struct Tests {
    /// As hosts get it; `daemons` starts it.
    program: PathBuf,
    daemons: PathBuf,
    /// These two have the members in their own process, and so are compiled as a release is.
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

    /// Ours, and those of the etcd that leads at this address.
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

/// Of what is committed, with RocksDB built and nothing else.
pub fn demo_s(ready: &Ready) -> Result<f64, Failure> {
    let clone = std::env::temp_dir().join(format!("aegis-updates-bench-{}", std::process::id()));
    run(Command::new("git")
        .args(["clone", "--quiet"])
        .arg(ready.workspace())
        .arg(&clone))?;
    #[expect(clippy::disallowed_methods, reason = "it is what is measured")]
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
