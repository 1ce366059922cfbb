//! Installs an older etcd from conda-forge into the user's cache directory. Tests update it to
//! Debian's. If the installation fails, those tests fail.

use std::path::PathBuf;

use crate::shell::optional;

const VERSION: &str = "3.4.16";

/// Environment variable that gives tests the path to the binary. It must not start with `ETCD`,
/// because etcd itself reads such variables.
pub const ENV_VAR: &str = "TESTED_OLD_ETCD";

/// Returns the path to the binary, installing it if necessary. If that fails, prints the reason and
/// returns `None`.
pub fn program() -> Option<PathBuf> {
    let cache = aegis_updates_rocksdb_build::cache_home().ok()?;
    let directory = cache.join(format!("aegis-updates/etcd-{VERSION}"));
    let program = directory.join("bin/etcd");
    if program.is_file() {
        return Some(program);
    }
    let installed = crate::databases::install("etcd", VERSION, &directory);
    optional(&format!("etcd {VERSION}"), installed).map(|()| program)
}
