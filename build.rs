//! Links libstdc++, which RocksDB needs, statically into the `aegis-updates` binary. The binary then
//! runs on systems that have an older libstdc++, or none.
//!
//! `librocksdb-sys` passes `-lstdc++` to the linker, so `-static-libstdc++` has no effect. Instead,
//! the linker finds a script named `libstdc++.so` that refers to the static library. Programs that
//! use this package as a library are not affected.

use std::error::Error;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

/// `std::random_device` refers to `arc4random`, which glibc has only from version 2.36. Nothing else
/// in a binary built on Debian 12 needs more than 2.34.
const ARC4RANDOM: &str = r#"
#include <unistd.h>

extern "C" __attribute__((weak, visibility("hidden"))) unsigned arc4random() noexcept {
    unsigned value;
    if (getentropy(&value, sizeof value) != 0) __builtin_abort();
    return value;
}
"#;

fn main() {
    println!("cargo::rerun-if-env-changed=CXX");
    let has_rocksdb = env::var_os("CARGO_FEATURE_DAEMON").is_some();
    let uses_glibc = env::var("TARGET").is_ok_and(|target| target.contains("linux-gnu"));
    if has_rocksdb
        && uses_glibc
        && let Err(error) = link_statically()
    {
        println!("cargo::warning=the binary will need libstdc++ at run time: {error}");
    }
}

fn link_statically() -> Result<(), Box<dyn Error>> {
    if env::var("TARGET")? != env::var("HOST")? {
        return Err("static linking does not support cross-compilation".into());
    }
    let compiler = env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let run_compiler = |arguments: &[&str]| {
        let output = Command::new(&compiler)
            .current_dir(&out)
            .args(arguments)
            .output()
            .map_err(|error| format!("cannot run {compiler}: {error}"))?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(format!("{compiler} failed: {stderr}"));
        }
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let archive = run_compiler(&["-print-file-name=libstdc++.a"])?;
    // The compiler prints the bare name of a file that it cannot find.
    if !archive.starts_with('/') {
        return Err("libstdc++.a is missing (package libstdc++-static on Fedora and RHEL)".into());
    }
    println!("cargo::rerun-if-changed={archive}");
    fs::write(out.join("arc4random.cc"), ARC4RANDOM)?;
    run_compiler(&["-O2", "-fPIC", "-c", "arc4random.cc"])?;
    let script = format!("INPUT(arc4random.o \"{archive}\")\n");
    fs::write(out.join("libstdc++.so"), script)?;
    println!("cargo::rustc-link-arg-bins=-L{}", out.display());
    Ok(())
}
