//! `cargo xtask setup`: everything a build needs beyond Rust and gcc. The other verbs begin with
//! it; a second run finds all in place and changes nothing.

use std::ffi::OsString;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use crate::source::Metadata;
use crate::step::{Failure, cargo, say};
use crate::{packages, pm2, python, rocksdb};

/// Every build of ours, tests and demo alike, uses the whole workspace and this
/// feature: cargo unifies the features of what it builds together, so a command that leaves one
/// out would compile half of the dependencies a second time.
pub const FEATURES: [&str; 2] = ["--features", "aegis-updates/testing"];

/// A machine that is ready: hands out cargo commands that link the kept RocksDB.
pub struct Ready {
    rocksdb: PathBuf,
    python: Option<PathBuf>,
    pm2: Option<PathBuf>,
    workspace: PathBuf,
    target_directory: PathBuf,
    lints: bool,
}

pub fn ready() -> Result<Ready, Failure> {
    ready_after(|_| Ok(()))
}

/// `checks` links nothing: on a new machine it runs while RocksDB is compiled.
pub fn ready_after(checks: impl FnOnce(&Ready) -> Result<(), Failure>) -> Result<Ready, Failure> {
    packages::install_missing()?;
    let metadata = Metadata::asked()?;
    let library = rocksdb::Library::of(metadata.librocksdb_sys()?)?;
    say(format!("rocksdb: {}", library.place().display()));
    thread::scope(|scope| {
        let making = scope.spawn(|| library.make());
        let ready = Ready {
            rocksdb: library.place(),
            python: python::program(),
            pm2: pm2::program(),
            workspace: metadata.directory("workspace_root")?,
            target_directory: metadata.directory("target_directory")?,
            lints: false,
        };
        let checked = checks(&ready);
        let made = making.join().unwrap_or_else(|panic| resume_unwind(panic));
        made.and(checked).map(|()| ready)
    })
}

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "setup takes no arguments, not {argument:?}"
        )));
    }
    let ready = ready()?;
    say("for plain cargo commands in this shell, so that they share what xtask compiles:");
    println!(
        "export ROCKSDB_LIB_DIR='{}' ROCKSDB_STATIC=1",
        ready.rocksdb.display()
    );
    for (variable, program) in ready.programs() {
        println!("export {variable}='{}'", program.display());
    }
    Ok(())
}

/// As `cargo clippy -- -D warnings` tells its compiler.
fn linting() -> [(&'static str, OsString); 2] {
    const SIGN: &str = "__CLIPPY_HACKERY__";
    let driver = Path::new(cargo().get_program()).with_file_name("clippy-driver");
    let arguments = format!("-D{SIGN}warnings{SIGN}");
    [
        ("RUSTC_WORKSPACE_WRAPPER", driver.into()),
        ("CLIPPY_ARGS", arguments.into()),
    ]
}

impl Ready {
    pub fn cargo(&self) -> Command {
        let mut command = cargo();
        command
            .current_dir(&self.workspace)
            .env("CARGO_TARGET_DIR", &self.target_directory);
        self.tell(&mut command);
        if self.lints {
            command.envs(linting());
        }
        command
    }

    /// `cargo clippy` reads every dependency once more than the tests do. Its compiler also gives programs, so a run that
    /// begins with nothing lints what it builds.
    pub fn linting_builds(self) -> Self {
        Self {
            lints: true,
            ..self
        }
    }

    /// The same machine for another tree of sources, whose builds lie apart.
    pub fn elsewhere(self, workspace: PathBuf, target_directory: PathBuf) -> Self {
        Self {
            workspace,
            target_directory,
            ..self
        }
    }

    /// Where what was installed lies: for cargo, and for tests that call it or use the rest.
    pub fn tell(&self, command: &mut Command) {
        command
            .env("ROCKSDB_LIB_DIR", &self.rocksdb)
            .env("ROCKSDB_STATIC", "1");
        command.envs(self.programs());
    }

    fn programs(&self) -> impl Iterator<Item = (&str, &Path)> {
        let python = self.python.iter();
        let python = python.map(|program| (python::VARIABLE, program.as_path()));
        let pm2 = self
            .pm2
            .iter()
            .map(|program| (pm2::VARIABLE, program.as_path()));
        python.chain(pm2)
    }

    pub fn workspace(&self) -> &Path {
        &self.workspace
    }

    pub fn target_directory(&self) -> &Path {
        &self.target_directory
    }
}
