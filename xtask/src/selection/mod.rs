//! Decides which level and which command runs each test.
//!
//! The first level runs the tests without `#[ignore]`. `--real` runs every ignored test that
//! [`TABLE`] does not assign elsewhere, so no test can be left out by accident. The other commands
//! and the parts of `--release` take their tests from the same table.

pub mod parts;
mod table;

use std::process::Command;

use self::table::TABLE;
use crate::executables::ignored_tests;
use crate::setup::BuildEnv;
use crate::shell::Failure;
use crate::{aegis_server, databases, lab_setup};

/// One row of the table: some tests in one test binary.
pub struct Selection {
    /// The `cargo xtask` command that runs the tests. Empty if there is none.
    pub command: &'static str,
    level: Level,
    pub build_kind: BuildKind,
    pub binary: &'static str,
    /// A test's name. A `*` at either end matches any text.
    pub pattern: &'static str,
    /// Environment variables for a full run. Command-line flags override them.
    pub variables: &'static [(&'static str, &'static str)],
}

#[derive(Clone, Copy)]
enum Level {
    /// The first level or `--real` runs a short version.
    Ci,
    /// Like `Ci`, and this part of `--release` runs the full version.
    CiAndRelease(&'static str),
    /// Only this part of `--release` runs the tests.
    Release(&'static str),
    /// A measurement, or a tool that writes files. No level runs it.
    Manual,
    /// The body of a process that another test starts.
    Child,
}

/// How a test binary is built.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildKind {
    /// With the rest of the workspace.
    Workspace,
    /// With the rest of the workspace, and with both versions of `aegis-server`.
    WithAegis,
    /// Like `WithAegis`, and with the package and the lab's tools.
    WithLab,
    /// With the rest of the workspace, and with the tested versions of etcd and Valkey.
    WithDatabases,
    /// Separately, with the flags for deterministic replay.
    Replay,
    /// Without openraft's debug assertions, like a packaged build. Ignores `--release`.
    WithoutRaftAssertions,
}

/// Returns the nextest filterset of the ignored tests that `--real` runs.
pub fn real_filterset() -> String {
    let omitted = TABLE
        .iter()
        .filter(|row| !matches!(row.level, Level::Ci | Level::CiAndRelease(_)))
        .map(|row| format!("binary({}) & test(#{})", row.binary, row.pattern));
    format!("not ({})", Vec::from_iter(omitted).join(" | "))
}

/// Returns the rows of a command, such as `measure page`.
pub fn rows(command: &str) -> impl Iterator<Item = &'static Selection> {
    TABLE.iter().filter(move |row| row.command == command)
}

/// Returns the row of a command that has only one.
pub fn row(command: &str) -> Result<&'static Selection, Failure> {
    let missing = || Failure(format!("no tests are selected for `{command}`"));
    rows(command).next().ok_or_else(missing)
}

/// Returns the rows of `cargo xtask suites`, each with its suite's name.
pub fn suites() -> impl Iterator<Item = (&'static str, &'static Selection)> {
    TABLE
        .iter()
        .filter_map(|row| Some((row.command.strip_prefix("suites ")?, row)))
}

impl Selection {
    fn part(&self) -> Option<&'static str> {
        match self.level {
            Level::CiAndRelease(part) | Level::Release(part) => Some(part),
            Level::Ci | Level::Manual | Level::Child => None,
        }
    }

    /// Returns the arguments that make the test binary run these tests.
    pub fn filter(&self) -> Vec<&'static str> {
        match self.pattern.trim_matches('*') {
            name if name == self.pattern => vec!["--exact", name],
            text => vec![text],
        }
    }

    /// Installs what the tests need, and adds their filter and variables to the test binary's command.
    pub fn prepare(&self, build_env: &BuildEnv, tests: &mut Command) -> Result<(), Failure> {
        if self.build_kind == BuildKind::WithLab {
            let lab_env = lab_setup::lab_env()?;
            lab_env.set_env(tests);
            tests.env("PACKAGE", lab_setup::package_to_test(&lab_env)?);
        }
        if matches!(self.build_kind, BuildKind::WithAegis | BuildKind::WithLab) {
            tests.env(
                aegis_server::ENV_VAR,
                aegis_server::ensure_servers(build_env)?,
            );
        }
        if self.build_kind == BuildKind::WithDatabases {
            tests.env(databases::ENV_VAR, databases::ensure_installed()?);
        }
        tests
            .args(self.filter())
            .envs(self.variables.iter().copied());
        Ok(())
    }

    /// Returns a command that runs the selected ignored tests, one at a time.
    pub fn test_command(&self, build_env: &BuildEnv) -> Result<Command, Failure> {
        let mut tests = ignored_tests(build_env, self.binary)?;
        self.prepare(build_env, &mut tests)?;
        Ok(tests)
    }
}

#[cfg(test)]
mod tests {
    use super::parts::{LONG_SEARCHES, PARTS};
    use super::*;

    #[test]
    fn ignored_test_needs_a_part_or_a_declaration() {
        for row in TABLE {
            let Some(name) = row.part() else { continue };
            let part = PARTS.iter().find(|part| part.name == name).expect(name);
            let runs_row = |line: &String| match row.command {
                "" => row.binary == "simulation" && line == LONG_SEARCHES,
                command => command
                    .split(' ')
                    .all(|word| line.split(' ').any(|it| it == word)),
            };
            assert!(part.commands().iter().any(runs_row), "{}", row.pattern);
        }
    }

    #[test]
    fn real_level_omits_only_tests_that_are_assigned_elsewhere() {
        let filterset = real_filterset();
        assert!(filterset.contains("| binary(e2e) & test(#profiles::*) |"));
        assert!(!filterset.contains("namespaces::") && !filterset.contains("fail_points::"));
    }
}
