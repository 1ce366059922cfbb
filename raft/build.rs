//! Supplies the cached RocksDB library to builds inside the checkout.
//!
//! `.cargo/config.toml` sets `ROCKSDB_LIB_DIR` to a placeholder, so `librocksdb-sys` compiles nothing
//! and leaves it to the linker to find the library. With any other value, or with none as in `cargo
//! install --git`, this script does nothing.

use std::path::Path;
use std::{env, fs};

use aegis_updates_rocksdb_build::Library;

const PLACEHOLDER: &str = "unity-build";

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let is_bundled =
        env::var("ROCKSDB_COMPILE").is_ok_and(|it| it == "1" || it.eq_ignore_ascii_case("true"));
    if is_bundled || env::var("ROCKSDB_LIB_DIR").as_deref() != Ok(PLACEHOLDER) {
        return;
    }
    if let Err(error) = link_cached_library() {
        println!("cargo::error=cannot build RocksDB: {error:#}");
        println!("cargo::error=to use the slower build of librocksdb-sys, set ROCKSDB_COMPILE=1");
    }
}

fn link_cached_library() -> anyhow::Result<()> {
    if env::var("TARGET")? != env::var("HOST")? {
        anyhow::bail!("the cached build does not support cross-compilation");
    }
    let library = Library::new(env::var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?.into())?;
    library.ensure_built()?;
    // With its own copy, the target directory stays usable if the cache is deleted.
    let out = env::var("OUT_DIR")?;
    let name = "librocksdb.a";
    fs::copy(library.directory().join(name), Path::new(&out).join(name))?;
    println!("cargo::rustc-link-search=native={out}");
    Ok(())
}
