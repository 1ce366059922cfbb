//! Compiles RocksDB as a unity build: a few large translation units that `#include` the source
//! files. The caller decides where the result is cached.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::bail;

use crate::{capture_stdout, error_at};

/// With six units, each compiler process needs about 2.1 GB. Fewer, larger units would need more.
const UNITS: usize = 6;
/// The memory to reserve for each compiler process.
const UNIT_MEMORY_KB: u64 = 2_500_000;

/// The flags that the build script of `librocksdb-sys` uses on Linux without compression, with
/// warnings disabled for this third-party code.
///
/// `-O2` takes 1.6 times as long to compile as `-O1`, and gains little because the daemon is
/// limited by its disk.
const FLAGS: &[&str] = &[
    "-std=c++20",
    "-O1",
    "-g0",
    "-fPIC",
    "-w",
    "-include",
    "cstdint",
    "-DNDEBUG=1",
    "-DHAVE_ALIGNED_NEW",
    "-DHAVE_UINT128_EXTENSION",
    "-DOS_LINUX",
    "-DROCKSDB_PLATFORM_POSIX",
    "-DROCKSDB_LIB_IO_POSIX",
    "-DROCKSDB_SCHED_GETCPU_PRESENT",
    "-DROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "-DROCKSDB_FALLOCATE_PRESENT",
    "-DROCKSDB_RANGESYNC_PRESENT",
    "-ffunction-sections",
    "-fdata-sections",
];

/// Include paths, relative to the crate's directory.
const INCLUDES: &[&str] = &[
    "rocksdb/include",
    "rocksdb",
    "rocksdb/third-party/gtest-1.8.1/fused-src",
    ".",
];

pub struct Compiler {
    pub program: String,
    /// The first line of `--version` and the target triple. Compilers with the same identity
    /// produce interchangeable libraries.
    pub identity: String,
    pub version: String,
}

impl Compiler {
    pub fn detect() -> anyhow::Result<Self> {
        let program = std::env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
        let query = |flags: &[&str]| capture_stdout(Command::new(&program).args(flags));
        let line = query(&["--version"])?
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned();
        let machine = query(&["-dumpmachine"])?;
        let version = query(&["-dumpfullversion", "-dumpversion"])?
            .trim()
            .to_owned();
        Ok(Self {
            program,
            identity: format!("{line} {}", machine.trim()),
            version,
        })
    }
}

/// Describes every input that determines the library's contents, except the crate version.
pub fn recipe(compiler: &Compiler) -> String {
    let (identity, flags, includes) = (&compiler.identity, FLAGS.join(" "), INCLUDES.join(" "));
    format!("{identity}\n{flags}\n{includes}\n{UNITS}")
}

/// Writes the unit files into `staging_dir` and returns their paths.
///
/// Each unit includes consecutive files from the crate's list, because they share most headers. In
/// the current version, names in anonymous namespaces do not clash within a unit. If they do in a
/// later version, the compiler reports it.
pub fn write(source: &Path, staging_dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let list = source.join("rocksdb_lib_sources.txt");
    let text = fs::read_to_string(&list).map_err(error_at(list.display()))?;
    let files = sources(&text);
    let length = files.len().div_ceil(UNITS).max(1);
    let mut units = Vec::new();
    for (number, chunk) in files.chunks(length).enumerate() {
        let unit = staging_dir.join(format!("unit{number}.cc"));
        let includes: String = chunk
            .iter()
            .map(|file| format!("#include \"{file}\"\n"))
            .collect();
        fs::write(&unit, includes).map_err(error_at(unit.display()))?;
        units.push(unit);
    }
    Ok(units)
}

/// Returns the files to compile. The crate substitutes its own `build_version.cc` for the one that
/// RocksDB generates.
fn sources(list: &str) -> Vec<String> {
    let listed = list
        .split_whitespace()
        .filter(|file| *file != "util/build_version.cc");
    let mut files: Vec<_> = listed.map(|file| format!("rocksdb/{file}")).collect();
    files.push("build_version.cc".to_owned());
    files
}

/// Returns how many compilers can run in parallel, given the cores and available memory.
pub fn jobs(units: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let memory = fs::read_to_string("/proc/meminfo")
        .ok()
        .and_then(|text| available_kb(&text));
    let by_memory = memory.map_or(cores, |kb| {
        usize::try_from(kb / UNIT_MEMORY_KB).unwrap_or(cores)
    });
    cores.min(by_memory).clamp(1, units.max(1))
}

fn available_kb(meminfo: &str) -> Option<u64> {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemAvailable:"))?;
    line.split_whitespace().next()?.parse().ok()
}

/// A running compiler. It writes `partial_object`, which is renamed to `object` on success.
struct Job {
    child: Child,
    command_line: String,
    partial_object: PathBuf,
    object: PathBuf,
}

/// Compiles the units that have no object file yet, `jobs` at a time.
pub fn compile(
    source: &Path,
    compiler: &Compiler,
    units: &[PathBuf],
    jobs: usize,
) -> anyhow::Result<()> {
    let mut waiting = units
        .iter()
        .filter(|unit| !unit.with_extension("o").exists());
    let mut running: Vec<Job> = Vec::new();
    let result = loop {
        while running.len() < jobs {
            let Some(unit) = waiting.next() else { break };
            match start_job(source, compiler, unit) {
                Ok(job) => running.push(job),
                Err(failure) => return Err(kill_jobs(running, failure)),
            }
        }
        if running.is_empty() {
            break Ok(());
        }
        // Waiting for the oldest job needs only `std`, and wastes little because the units are
        // similar in size.
        if let Err(failure) = finish_job(running.remove(0)) {
            break Err(failure);
        }
    };
    result.map_err(|failure| kill_jobs(running, failure))
}

fn start_job(source: &Path, compiler: &Compiler, unit: &Path) -> anyhow::Result<Job> {
    eprintln!("rocksdb: {} {}", compiler.program, unit.display());
    let part = unit.with_extension("part");
    let includes = INCLUDES.iter().map(|path| source.join(path));
    let mut command = Command::new(&compiler.program);
    command.args(FLAGS);
    includes.for_each(|path| {
        command.arg("-I").arg(path);
    });
    command.arg("-c").arg(unit).arg("-o").arg(&part);
    let command_line = format!("{command:?}");
    let child = command.spawn().map_err(error_at(&command_line))?;
    Ok(Job {
        child,
        command_line,
        partial_object: part,
        object: unit.with_extension("o"),
    })
}

fn finish_job(mut job: Job) -> anyhow::Result<()> {
    let status = job.child.wait().map_err(error_at(&job.command_line))?;
    if !status.success() {
        bail!("failed with {status}: {}", job.command_line);
    }
    fs::rename(&job.partial_object, &job.object).map_err(error_at(job.object.display()))
}

/// Kills the running compilers and returns `failure`. Otherwise they could write into the next
/// run's directory.
fn kill_jobs(running: Vec<Job>, failure: anyhow::Error) -> anyhow::Error {
    for mut job in running {
        let _ = job.child.kill();
        let _ = job.child.wait();
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_use_the_crates_version_file() {
        let files = sources("cache/cache.cc\nutil/build_version.cc util/coding.cc\n");
        assert_eq!(
            files,
            [
                "rocksdb/cache/cache.cc",
                "rocksdb/util/coding.cc",
                "build_version.cc"
            ]
        );
    }

    #[test]
    fn parses_available_memory() {
        assert_eq!(
            available_kb("MemTotal: 9 kB\nMemAvailable:   5120000 kB\n"),
            Some(5_120_000)
        );
        assert_eq!(available_kb("MemTotal: 9 kB\n"), None);
    }
}
