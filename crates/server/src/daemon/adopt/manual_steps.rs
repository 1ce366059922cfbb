//! The steps with which an operator gives a node its own copy of a shared binary, or its own name in
//! its process manager. They keep the node's arguments. All functions block.

use std::path::Path;

use aegis_updates_host_managers::ManualMove;
use aegis_updates_host_os::{files, shell_quote};

use super::discovery::RunningDatabase;

/// The package and the tarball install this script.
const SECRETS_SCRIPT: &str = "/usr/share/doc/aegis-updates/docs/runbooks/vault.py";

fn keeps_secrets(database: &RunningDatabase) -> bool {
    database.manager.is_service()
        && database.profile.is_none()
        && Path::new(SECRETS_SCRIPT).exists()
}

/// Returns what the restarts lose, on a line of its own.
pub(super) fn warning(database: &RunningDatabase) -> String {
    let secrets = match keeps_secrets(database) {
        _ if database.profile.is_some() => return String::new(),
        true => {
            "The steps save and restore the vault's secrets, so change none meanwhile. If Aegis has users, first \
             export AEGIS_ADMIN_USERNAME and AEGIS_ADMIN_PASSWORD."
        }
        false => {
            "Up to Aegis 0.3.0, each erases all secrets in the node's vault, so export them first."
        }
    };
    format!(
        "\nwarning: these restarts have no data checks, and a node misses the SQL writes that its peers accept while \
         it is down. {secrets}"
    )
}

/// Returns the comments and commands for one database.
pub(super) fn of(database: &RunningDatabase) -> String {
    let port = database.port;
    let file_name = database.binary.file_name().unwrap_or_default();
    let directory = files::parent(&database.binary).join(format!("node-{port}"));
    let (original, copy) = (quote(&database.binary), quote(&directory.join(file_name)));
    let mut lines = heading(database);
    lines.push(format!(
        "install -d {} && cp -p {original} {copy}",
        quote(&directory)
    ));
    lines.extend(database.manager.manual_steps(&ManualMove {
        pid: database.pid,
        launch: &database.launch,
        hides_launch: database.profile.as_ref().is_some_and(|it| it.hides_launch),
        copy: &copy,
        runs: &|path| database.runs(path),
        wrap_restart: &|restart| with_secrets(database, restart),
    }));
    // Indented lines are never wrapped.
    lines.join("\n  ")
}

/// Returns the comments and the command that rename a database, if another process has its name.
pub(super) fn renaming(database: &RunningDatabase) -> Option<String> {
    let command = database
        .manager
        .rename_command(database.pid, database.port)?;
    let mut lines = heading(database);
    lines.push(with_secrets(database, &command));
    Some(lines.join("\n  "))
}

fn heading(database: &RunningDatabase) -> Vec<String> {
    let mut lines = vec![format!("# The database on port {}", database.port)];
    if database.profile.is_some() {
        lines.push("# WARNING: if it is its cluster's primary or leader, move that role to another member before the restart".to_owned());
    } else if database.data_dir().is_none() {
        lines.push("# WARNING: it has no --data-dir, so a restart loses all its data. Export the data first, and add that flag".to_owned());
    }
    lines
}

fn quote(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}

/// Saves the secrets before `restart`, and restores them after it.
fn with_secrets(database: &RunningDatabase, restart: &str) -> String {
    if !keeps_secrets(database) {
        return restart.to_owned();
    }
    let scheme = database.tls_certificate().map_or("http", |_| "https");
    let (host, port) = (
        database.host.as_deref().unwrap_or("127.0.0.1"),
        database.port,
    );
    let url = shell_quote(&format!("{scheme}://{host}:{port}"));
    let vault = |verb: &str| format!("python3 {SECRETS_SCRIPT} {verb} {url} ~/secrets-{port}.json");
    format!("{} && {restart} && {}", vault("save"), vault("restore"))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use aegis_updates_host_managers::DetectedManager;
    use aegis_updates_host_os::Launch;

    use super::super::profile::Profile;
    use super::*;

    #[test]
    fn unit_is_not_rewritten_from_a_process_title() {
        let binary = PathBuf::from("/usr/bin/valkey-server");
        let launch = Launch {
            arguments: vec![String::new(); 3],
            environment: Default::default(),
            working_dir: "/".into(),
            owner: None,
            limits: Default::default(),
        };
        let advice = of(&RunningDatabase {
            profile: Profile::detect(&binary, "valkey-server *:6379", &launch),
            pid: 1,
            binary,
            port: 6379,
            host: None,
            is_exposed: true,
            launch,
            manager: DetectedManager::Systemd {
                unit: "valkey.service".to_owned(),
            },
        });
        assert!(
            advice.contains("systemctl edit --full valkey.service"),
            "{advice}"
        );
        for wrong in ["printf", "--data-dir"] {
            assert!(!advice.contains(wrong), "{advice}");
        }
    }
}
