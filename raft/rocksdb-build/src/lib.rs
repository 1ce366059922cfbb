//! Builds RocksDB once per machine from the source that `librocksdb-sys` bundles, and caches the
//! library outside the repository.
//!
//! That crate's own build compiles 344 translation units. That takes about half an hour on two
//! cores, mostly for parsing headers. This crate combines the same sources into six units of
//! `#include` lines (a unity build), which takes about six minutes.
//!
//! The cache key consists of the crate version, the compiler and the flags. `raft/build.rs` links
//! the cached library.

mod cache;
mod units;

use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};

use units::Compiler;

pub use self::cache::cache_home;

/// The cached RocksDB library for one crate version and compiler. It may not be built yet.
pub struct Library {
    source: PathBuf,
    version: String,
    compiler: Compiler,
    cache_root: PathBuf,
}

impl Library {
    /// `source` is the directory of the `librocksdb-sys` crate.
    pub fn new(source: PathBuf) -> anyhow::Result<Self> {
        let home = cache::cache_home()?.join("aegis-updates").join("rocksdb");
        let compiler = Compiler::detect()?;
        Ok(Self {
            version: crate_version(&source)?,
            source,
            compiler,
            cache_root: home,
        })
    }

    /// Returns the cache directory that holds `librocksdb.a` after the build.
    pub fn directory(&self) -> PathBuf {
        self.cache_root
            .join(cache_key(&self.version, &self.compiler))
    }

    /// Builds the library unless an intact copy is cached.
    pub fn ensure_built(&self) -> anyhow::Result<()> {
        let directory = self.directory();
        if cache::is_intact(&directory) {
            return Ok(());
        }
        fs::create_dir_all(&self.cache_root).map_err(error_at(self.cache_root.display()))?;
        let _lock = cache::lock(&self.cache_root.join("lock"))?;
        if cache::is_intact(&directory) {
            Ok(())
        } else {
            build(self, &directory)
        }
    }
}

/// Reads the version from a published manifest, in which `[package]` is the first table.
fn crate_version(source: &Path) -> anyhow::Result<String> {
    let path = source.join("Cargo.toml");
    let manifest = fs::read_to_string(&path).map_err(error_at(path.display()))?;
    let version = manifest
        .lines()
        .find_map(|line| line.strip_prefix("version = "));
    let version = version.with_context(|| format!("{} has no version", path.display()))?;
    Ok(version.trim_matches('"').to_owned())
}

fn cache_key(crate_version: &str, compiler: &Compiler) -> String {
    let recipe = cache::checksum(units::recipe(compiler).as_bytes());
    format!("{crate_version}-c++{}-{recipe:016x}", compiler.version)
}

/// Builds in a staging directory and renames it at the end, so that a cache entry is always
/// complete.
///
/// An interrupted build resumes: an object file gets its final name only when it is complete.
fn build(library: &Library, directory: &Path) -> anyhow::Result<()> {
    let Library {
        source, compiler, ..
    } = library;
    let staging_dir = directory.with_file_name(format!(
        "{}.building",
        directory.file_name().unwrap_or_default().to_string_lossy()
    ));
    fs::create_dir_all(&staging_dir).map_err(error_at(staging_dir.display()))?;
    let units = units::write(source, &staging_dir)?;
    let jobs = units::jobs(units.len());
    eprintln!(
        "rocksdb: compiling {} in {} units, {jobs} at a time, about 11 CPU minutes",
        library.version,
        units.len()
    );
    units::compile(source, compiler, &units, jobs)?;

    let archive = staging_dir.join("librocksdb.a");
    let objects = units.iter().map(|unit| unit.with_extension("o"));
    // `ar` would append to an archive left by an interrupted run. Usually there is none.
    let _ = fs::remove_file(&archive);
    capture_stdout(Command::new("ar").arg("crs").arg(&archive).args(objects))?;
    let description = format!(
        "librocksdb-sys {}\n{}",
        library.version,
        units::recipe(compiler)
    );
    cache::write_manifest(&staging_dir, &description)?;
    for unit in &units {
        fs::remove_file(unit).map_err(error_at(unit.display()))?;
        fs::remove_file(unit.with_extension("o")).map_err(error_at(unit.display()))?;
    }
    File::open(&archive)
        .and_then(|file| file.sync_all())
        .map_err(error_at(archive.display()))?;
    if directory.exists() {
        eprintln!(
            "rocksdb: replacing {}, which does not match its manifest",
            directory.display()
        );
        fs::remove_dir_all(directory).map_err(error_at(directory.display()))?;
    }
    fs::rename(&staging_dir, directory).map_err(error_at(directory.display()))?;
    eprintln!("rocksdb: cached in {}", directory.display());
    Ok(())
}

fn error_at(location: impl Display) -> impl FnOnce(io::Error) -> anyhow::Error {
    move |error| anyhow::Error::new(error).context(location.to_string())
}

fn capture_stdout(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.map_err(error_at(format!("{command:?}")))?;
    if !output.status.success() {
        bail!("failed with {}: {command:?}", output.status);
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_key_depends_on_compiler_and_crate_version() {
        let compiler = |identity: &str| Compiler {
            program: "c++".into(),
            identity: identity.into(),
            version: "12.2.0".into(),
        };
        let debian = compiler("c++ (Debian 12.2.0-14) x86_64-linux-gnu");
        let debian_key = cache_key("0.19.0+11.8.1", &debian);
        assert!(
            debian_key.starts_with("0.19.0+11.8.1-c++12.2.0-"),
            "{debian_key}"
        );
        assert_ne!(debian_key, cache_key("0.20.0", &debian));
        let arm = compiler("c++ (Debian 12.2.0-14) aarch64-linux-gnu");
        assert_ne!(debian_key, cache_key("0.19.0+11.8.1", &arm));
    }
}
