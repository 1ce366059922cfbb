//! `cargo xtask setup`: installs and builds everything that the workspace needs besides Rust and
//! gcc.
//!
//! The other commands run this step first. It is idempotent.

use std::ffi::OsString;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use crate::cargo_metadata::Metadata;
use crate::shell::{Failure, cargo, log};
use crate::{packages, pm2, python, rocksdb};

/// Feature flags shared by the test and demo builds, which also all select the whole workspace.
///
/// Cargo unifies features across the packages in one build. A command that selected different
/// packages or features would recompile half of the dependencies.
pub const FEATURES: [&str; 2] = ["--features", "aegis-updates/testing"];

/// A prepared build environment. Creates cargo commands that link the cached RocksDB library.
pub struct BuildEnv {
    rocksdb: PathBuf,
    python: Option<PathBuf>,
    pm2: Option<PathBuf>,
    workspace: PathBuf,
    target_directory: PathBuf,
    /// Whether to compile with `clippy-driver`. See `with_lints`.
    lints: bool,
}

/// Installs and builds what the build needs, and returns the environment.
pub fn build_env() -> Result<BuildEnv, Failure> {
    build_env_with_checks(|_| Ok(()))
}

/// Like `build_env`, but also installs the tools that the longer tests share.
pub fn test_env() -> Result<BuildEnv, Failure> {
    packages::install_missing(packages::TEST_TOOLS)?;
    Ok(build_env()?.with_python_and_pm2())
}

/// Like `build_env`, but runs `checks` in parallel with the RocksDB build. `checks` must not link
/// anything, because the library may not exist yet.
pub fn build_env_with_checks(
    checks: impl FnOnce(&BuildEnv) -> Result<(), Failure>,
) -> Result<BuildEnv, Failure> {
    packages::install_missing(&[])?;
    let metadata = Metadata::load()?;
    let library = rocksdb::Library::new(metadata.librocksdb_sys()?)?;
    log(format!("rocksdb: {}", library.directory().display()));
    thread::scope(|scope| {
        let build_thread = scope.spawn(|| library.ensure_built());
        let build_env = BuildEnv {
            rocksdb: library.directory(),
            python: None,
            pm2: None,
            workspace: metadata.directory("workspace_root")?,
            target_directory: metadata.directory("target_directory")?,
            lints: false,
        };
        let checked = checks(&build_env);
        let built = build_thread
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic));
        built.and(checked).map(|()| build_env)
    })
}

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "setup takes no arguments, got {argument:?}"
        )));
    }
    let build_env = build_env()?.with_python_and_pm2();
    log("export these variables so that plain cargo commands reuse what xtask builds:");
    println!(
        "export ROCKSDB_LIB_DIR='{}' ROCKSDB_STATIC=1",
        build_env.rocksdb.display()
    );
    for (variable, program) in build_env.programs() {
        println!("export {variable}='{}'", program.display());
    }
    Ok(())
}

/// Returns the environment that `cargo clippy -- -D warnings` sets for the compiler.
fn clippy_env() -> [(&'static str, OsString); 2] {
    // Clippy's own separator for `CLIPPY_ARGS`.
    const SEPARATOR: &str = "__CLIPPY_HACKERY__";
    let driver = Path::new(cargo().get_program()).with_file_name("clippy-driver");
    let arguments = format!("-D{SEPARATOR}warnings{SEPARATOR}");
    [
        ("RUSTC_WORKSPACE_WRAPPER", driver.into()),
        ("CLIPPY_ARGS", arguments.into()),
    ]
}

impl BuildEnv {
    pub fn cargo(&self) -> Command {
        let mut command = cargo();
        command
            .current_dir(&self.workspace)
            .env("CARGO_TARGET_DIR", &self.target_directory);
        self.set_env(&mut command);
        if self.lints {
            command.envs(clippy_env());
        }
        command
    }

    /// Makes cargo commands compile with `clippy-driver`, which lints and produces binaries in one
    /// pass.
    ///
    /// A separate `cargo clippy` run processes every dependency a second time, which is slow when
    /// nothing is cached.
    pub fn with_lints(self) -> Self {
        Self {
            lints: true,
            ..self
        }
    }

    /// Installs the Python packages and PM2 into the user's cache, and passes them to the tests.
    pub fn with_python_and_pm2(self) -> Self {
        Self {
            python: python::program(),
            pm2: pm2::program(),
            ..self
        }
    }

    /// Returns the same environment for another source tree and target directory.
    pub fn for_workspace(self, workspace: PathBuf, target_directory: PathBuf) -> Self {
        Self {
            workspace,
            target_directory,
            ..self
        }
    }

    /// Sets the variables that locate RocksDB, Python and PM2, for cargo and for the tests.
    pub fn set_env(&self, command: &mut Command) {
        command
            .env("ROCKSDB_LIB_DIR", &self.rocksdb)
            .env("ROCKSDB_STATIC", "1");
        command.envs(self.programs());
    }

    fn programs(&self) -> impl Iterator<Item = (&str, &Path)> {
        let python = self.python.iter();
        let python = python.map(|program| (python::ENV_VAR, program.as_path()));
        let pm2 = self
            .pm2
            .iter()
            .map(|program| (pm2::ENV_VAR, program.as_path()));
        python.chain(pm2)
    }

    pub fn workspace(&self) -> &Path {
        &self.workspace
    }

    pub fn target_directory(&self) -> &Path {
        &self.target_directory
    }
}
