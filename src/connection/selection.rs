//! Selects one of this host's daemons by the paths of its database.

use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_os::{Daemon, DatabasePaths, list_configs, read_daemon};

use crate::error::Error;

/// The paths of a database. An empty path matches every database.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selector {
    pub binary: PathBuf,
    pub data_dir: PathBuf,
}

impl Selector {
    /// Returns the default socket if it exists, and otherwise that of a daemon that matches both
    /// paths. Fails unless the matching daemons, running or not, belong to exactly one cluster.
    pub(super) fn select(&self, configs: &Path, default_socket: &Path) -> Result<PathBuf, Error> {
        if default_socket.exists() {
            return Ok(default_socket.to_owned());
        }
        let mut daemons = Vec::new();
        for config in list_configs(configs) {
            let daemon = read_daemon(&config, default_socket).map_err(|error| {
                let detail = format!(
                    "cannot list this host's daemons: {error:#}. Run as a user who can read that \
                     file, set {CONTROL_SOCKET_VARIABLE}, or use `Connection::member` with a token"
                );
                Error::new("no_daemon", detail)
            })?;
            daemons.extend(daemon);
        }
        if daemons.iter().all(|it| it.socket == default_socket) {
            return Ok(default_socket.to_owned());
        }
        daemons.sort_by_cached_key(|it| (!it.socket.exists(), it.socket.clone()));
        let mut matching = daemons.iter().filter(|it| self.matches(&it.database));
        let Some(first) = matching.next() else {
            let Self { binary, data_dir } = self;
            let reason =
                format!("none has both the binary {binary:?} and the data directory {data_dir:?}");
            return Err(cannot_choose(&reason, &daemons));
        };
        if matching.any(|it| it.identity.cluster != first.identity.cluster) {
            return Err(cannot_choose("they belong to different clusters", &daemons));
        }
        Ok(first.socket.clone())
    }

    fn matches(&self, database: &DatabasePaths) -> bool {
        let mut binaries = database.shared_path.iter().chain([&database.install_path]);
        binaries.any(|binary| path_matches(&self.binary, binary))
            && path_matches(&self.data_dir, &data_dir_of(database))
    }
}

/// Returns the database's data directory, or an empty path if its configuration names none.
fn data_dir_of(database: &DatabasePaths) -> PathBuf {
    database
        .data_dir(|arguments| CommandLine::parse(arguments).data_dir)
        .unwrap_or_default()
}

fn path_matches(given: &Path, configured: &Path) -> bool {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    given.as_os_str().is_empty() || resolve(given) == resolve(configured)
}

fn cannot_choose(reason: &str, daemons: &[Daemon]) -> Error {
    let mut detail = format!(
        "cannot choose among this host's daemons: {reason}. Pass one daemon's paths to \
         `UpdateOrchestrator::new`, or set {CONTROL_SOCKET_VARIABLE} to its socket:"
    );
    for Daemon {
        socket,
        identity,
        database,
    } in daemons
    {
        detail += &format!(
            "\n  {} in cluster {}: binary {:?}, data directory {:?}, socket {}",
            identity.node,
            identity.cluster,
            database.install_path,
            data_dir_of(database),
            socket.display()
        );
    }
    Error::new("no_daemon", detail)
}

/// The environment variable that overrides the path of the daemon's control socket.
pub const CONTROL_SOCKET_VARIABLE: &str = "AEGIS_UPDATES_CONTROL_SOCKET";

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    /// Creates the files of four running daemons. `c` has no data directory.
    fn host() -> TempDir {
        let host = TempDir::new().unwrap();
        for (node, cluster, database) in [
            (
                "a",
                "prod",
                "shared_path = '/db/ab'\ndata_dir = '/db/data/a'",
            ),
            (
                "b",
                "prod",
                "shared_path = '/db/ab'\narguments = ['--data-dir', 'data/b']",
            ),
            ("c", "prod", "shared_path = '/db/cd'"),
            ("d", "test", "shared_path = '/db/cd'\ndata_dir = 'ROOT/d'"),
        ] {
            let path = host.path().join(node);
            let config = format!(
                "[node]\ndata_dir = 'ROOT/{node}'\ncontrol_socket = 'ROOT/{node}.sock'\n\
                 [database]\ninstall_path = '/db/{node}'\n{database}"
            );
            let config = config.replace("ROOT", host.path().to_str().unwrap());
            fs::write(path.with_extension("toml"), config).unwrap();
            fs::write(path.with_extension("sock"), "").unwrap();
            fs::create_dir(&path).unwrap();
            let identity = json!({ "cluster": cluster, "node": node });
            fs::write(path.join("member.json"), identity.to_string()).unwrap();
        }
        host
    }

    /// Expects either the name of a daemon or a part of the error.
    #[track_caller]
    fn check(host: &TempDir, binary: &str, data_dir: &str, expected: Result<&str, &str>) {
        let selector = Selector {
            binary: binary.into(),
            data_dir: data_dir.into(),
        };
        let socket = |name: &str| host.path().join(name).with_extension("sock");
        match (selector.select(host.path(), &socket("default")), expected) {
            (Ok(path), Ok(name)) if path == socket(name) => {}
            (Err(error), Err(text)) if error.detail.contains(text) => {}
            mismatch => panic!("{selector:?}: {mismatch:?}"),
        }
    }

    #[test]
    fn paths_must_select_one_cluster() {
        let host = host();
        let link = host.path().join("link");
        std::os::unix::fs::symlink("d", &link).unwrap();
        for (binary, data_dir, expected) in [
            ("/db/ab", "/db/data/a/", Ok("a")),
            ("/db/ab", "/db/data/b", Ok("b")),
            ("", "/db/data/b", Ok("b")),
            ("/db/ab", "", Ok("a")),
            ("/db/c", "", Ok("c")),
            ("/db/cd", link.to_str().unwrap(), Ok("d")),
            ("/db/cd", "", Err("different clusters")),
            ("", "", Err("different clusters")),
            ("/db/d", "/db/data/a", Err("none has both")),
            ("/db/ab", "/db/data/unadopted", Err("none has both")),
            ("/db/c", "/db/data/c", Err("none has both")),
            ("/db/unknown", "/db/data/a", Err("d in cluster test")),
        ] {
            check(&host, binary, data_dir, expected);
        }
    }

    #[test]
    fn stopped_or_unreadable_daemon_still_counts() {
        let host = host();
        for socket in ["a.sock", "d.sock"] {
            fs::remove_file(host.path().join(socket)).unwrap();
        }
        check(&host, "/db/ab", "", Ok("b"));
        check(&host, "/db/d", "", Ok("d"));
        check(&host, "/db/cd", "", Err("different clusters"));
        fs::write(host.path().join("d.toml"), "{").unwrap();
        check(&host, "/db/cd", "", Err("d.toml"));
    }

    #[test]
    fn default_socket_takes_precedence() {
        let host = host();
        fs::write(host.path().join("default.sock"), "").unwrap();
        check(&host, "/db/d", "", Ok("default"));
        check(&TempDir::new().unwrap(), "/db/d", "", Ok("default"));
    }
}
