//! `cargo xtask setup`: installs and builds everything that the workspace needs besides Rust and
//! gcc.
//!
//! The other commands run this step first. It is idempotent.

use std::path::{Path, PathBuf};
use std::process::Command;

use aegis_updates_rocksdb_build::Library;

use crate::cargo_metadata::Metadata;
use crate::shell::{Failure, cargo, log};
use crate::{packages, pm2, python};

/// The environment of a `dev` build that optimizes every dependency, which pays off in a long run.
pub const OPTIMIZE_DEPENDENCIES: [(&str, &str); 1] = [("CARGO_PROFILE_DEV_OPT_LEVEL", "1")];

/// A prepared build environment, which creates cargo commands.
pub struct BuildEnv {
    pub rocksdb: Library,
    /// The variables that give the tests the paths to third-party programs.
    programs: Vec<(&'static str, PathBuf)>,
    workspace: PathBuf,
    target_directory: PathBuf,
}

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "setup takes no arguments, got {argument:?}"
        )));
    }
    build_env().map(drop)
}

/// Installs the build dependencies and builds RocksDB. Cargo would build it too, but without
/// showing progress.
pub fn build_env() -> Result<BuildEnv, Failure> {
    let build_env = without_rocksdb()?;
    build_env.rocksdb.ensure_built()?;
    Ok(build_env)
}

/// Like `build_env`, but also installs the tools that the longer tests share.
pub fn test_env() -> Result<BuildEnv, Failure> {
    packages::install_missing(packages::TEST_TOOLS)?;
    let mut build_env = build_env()?;
    build_env.add_program(python::ENV_VAR, python::program());
    build_env.add_program(pm2::ENV_VAR, pm2::program());
    Ok(build_env)
}

/// Installs the build dependencies.
pub fn without_rocksdb() -> Result<BuildEnv, Failure> {
    packages::install_missing(&[])?;
    let metadata = Metadata::load()?;
    Ok(BuildEnv {
        rocksdb: Library::new(metadata.librocksdb_sys()?)?,
        programs: Vec::new(),
        workspace: metadata.directory("workspace_root")?,
        target_directory: metadata.directory("target_directory")?,
    })
}

pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()))
}

/// Returns the compiler flag that makes lints errors in CI and warnings elsewhere. Each Rust release
/// adds lints, and Clippy denies some of them by default.
pub fn lint_level() -> &'static str {
    if is_ci() {
        "-Dwarnings"
    } else {
        "--cap-lints=warn"
    }
}

impl BuildEnv {
    pub fn cargo(&self) -> Command {
        let mut command = cargo();
        command
            .current_dir(&self.workspace)
            .env("CARGO_TARGET_DIR", &self.target_directory);
        self.set_env(&mut command);
        command
    }

    /// Like `cargo`, but without incremental compilation and line tables, which slow down a first
    /// build. The caller's environment can turn both on.
    pub fn quick_cargo(&self) -> Command {
        let mut command = self.cargo();
        for name in ["CARGO_INCREMENTAL", "CARGO_PROFILE_DEV_DEBUG"] {
            if std::env::var_os(name).is_none() {
                command.env(name, "0");
            }
        }
        command
    }

    /// Returns a cargo command for the one build that the demo and all test commands share.
    ///
    /// It compiles with `clippy-driver`, which lints and produces binaries in one pass. A separate
    /// `cargo clippy` would process every crate a second time. Only CI requires Clippy.
    pub fn test_cargo(&self) -> Command {
        let mut command = self.quick_cargo();
        let driver = Path::new(command.get_program()).with_file_name("clippy-driver");
        if is_ci() || driver.exists() {
            command
                .env("RUSTC_WORKSPACE_WRAPPER", driver)
                .env("CLIPPY_ARGS", lint_level());
        } else {
            log("warning: not linting; to install Clippy, run `rustup component add clippy`");
        }
        command
    }

    /// Passes a program's path to the tests, if it is installed.
    pub fn add_program(&mut self, variable: &'static str, path: Option<PathBuf>) {
        self.programs.extend(path.map(|path| (variable, path)));
    }

    /// Returns the same environment for another source tree and target directory.
    pub fn for_workspace(self, workspace: PathBuf, target_directory: PathBuf) -> Self {
        Self {
            workspace,
            target_directory,
            ..self
        }
    }

    /// Sets the variables that locate third-party programs.
    pub fn set_env(&self, command: &mut Command) {
        command.envs(self.programs.iter().cloned());
    }

    pub fn workspace(&self) -> &Path {
        &self.workspace
    }

    pub fn target_directory(&self) -> &Path {
        &self.target_directory
    }
}
