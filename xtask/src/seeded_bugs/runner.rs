//! Builds the test binaries of the patched workspace, and runs their tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::list::{REPLAY, SeededBug, TestRun};
use super::tree::ENV_VAR;
use super::verdict::Outcome;
use crate::executables::{build_replay, parse_executable};
use crate::setup::{BuildEnv, OPTIMIZE_DEPENDENCIES};
use crate::shell::{Failure, capture_stdout, error_at, log};

pub struct Runner {
    build_env: BuildEnv,
    /// Cargo's JSON messages, which contain the path of each test binary.
    build_messages: String,
    logs: PathBuf,
    /// The outcomes without a bug, which all bugs share.
    baselines: BTreeMap<TestRun, Outcome>,
}

impl Runner {
    /// Builds the detectors of `bugs` in one cargo command. The replay suite needs other compiler
    /// flags, so it is built only if it has to run.
    pub fn build(build_env: BuildEnv, bugs: &[&SeededBug], logs: &Path) -> Result<Self, Failure> {
        fs::create_dir_all(logs).map_err(error_at(logs.display()))?;
        let detectors = bugs.iter().flat_map(|bug| bug.detectors);
        let mut names: BTreeSet<_> = detectors.map(|detector| detector.executable).collect();
        names.remove(REPLAY);
        let mut build = build_env.quick_cargo();
        build
            .args(["build", "--workspace"])
            .args(["--message-format", "json-render-diagnostics"])
            .args(crate::simulate::OPTIMIZE)
            .envs(OPTIMIZE_DEPENDENCIES)
            .args(names.iter().map(|name| format!("--test={name}")));
        if names.iter().any(|name| *name != "simulation") {
            build.args(["--bin=aegis-updates", "--example=reference-node"]);
        }
        Ok(Self {
            build_messages: capture_stdout(&mut build)?,
            build_env,
            logs: logs.to_owned(),
            baselines: BTreeMap::new(),
        })
    }

    /// Runs a test with `bug` enabled. A run without a bug happens at most once.
    pub fn execute(&mut self, run: &TestRun, bug: Option<&str>) -> Result<Outcome, Failure> {
        if let Some(bug) = bug {
            return self.run_test(run, bug, &format!("{bug} {}", run.executable));
        }
        if let Some(outcome) = self.baselines.get(run) {
            return Ok(outcome.clone());
        }
        // The variable stays set, so that a test that fails because of its presence fails here too.
        let outcome = self.run_test(run, "none", &format!("none {run}"))?;
        self.baselines.insert(run.clone(), outcome.clone());
        Ok(outcome)
    }

    fn run_test(&self, run: &TestRun, bug: &str, log_name: &str) -> Result<Outcome, Failure> {
        let binary = self.locate(run.executable)?;
        // A process that a failed test leaves behind would keep a pipe open, so use a file.
        let path = self.logs.join(log_name.replace(' ', ".") + ".log");
        let file = File::create(&path).map_err(error_at(path.display()))?;
        let mut command = Command::new(&binary);
        self.build_env.set_env(&mut command);
        let status = command
            .args(["--exact", run.test, "--include-ignored", "--nocapture"])
            .current_dir(self.build_env.workspace())
            .envs(&run.variables)
            .env(ENV_VAR, bug)
            // It would select a daemon that has no seeded bugs.
            .env_remove("UPDATER")
            .stdin(Stdio::null())
            .stdout(file.try_clone().map_err(error_at(path.display()))?)
            .stderr(file)
            .status()
            .map_err(error_at(binary.display()))?;
        let output = fs::read(&path).map_err(error_at(path.display()))?;
        Ok(Outcome::parse(
            status.success(),
            &String::from_utf8_lossy(&output),
        ))
    }

    fn locate(&self, name: &str) -> Result<PathBuf, Failure> {
        if name == REPLAY {
            log("building the replay suite");
            return build_replay(&self.build_env);
        }
        let mut messages = self.build_messages.lines();
        let path = messages.find_map(|line| parse_executable(line, name));
        path.ok_or_else(|| Failure(format!("cargo built no test binary named {name}")))
    }
}
