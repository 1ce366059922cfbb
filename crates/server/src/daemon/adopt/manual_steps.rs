//! The steps with which an operator gives a node its own copy of a shared binary. They change only
//! the binary's path, and keep the node's arguments. All functions block.

use std::path::{Path, PathBuf};

use aegis_updates_host_managers::pm2_shell_command;
use aegis_updates_host_managers::service::detect::DetectedManager;
use aegis_updates_host_managers::service::systemd::{self, drop_in_command};
use aegis_updates_host_os::storage::files;
use aegis_updates_host_os::system::shell::shell_quote;

use super::discovery::RunningDatabase;

/// The package and the tarball install this script.
const SECRETS_SCRIPT: &str = "/usr/share/doc/aegis-updates/docs/runbooks/vault.py";

fn keeps_secrets(database: &RunningDatabase) -> bool {
    let is_managed = matches!(
        database.manager,
        DetectedManager::Systemd { .. } | DetectedManager::Pm2 { .. }
    );
    is_managed && database.profile.is_none() && Path::new(SECRETS_SCRIPT).exists()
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
    let mut lines = vec![format!("# The database on port {port}")];
    if database.profile.is_some() {
        lines.push("# WARNING: if it is its cluster's primary or leader, move that role to another member before the restart".to_owned());
    } else if database.data_dir().is_none() {
        lines.push("# WARNING: it has no --data-dir, so a restart loses all its data. Export the data first, and add that flag".to_owned());
    }
    lines.push(format!(
        "install -d {} && cp -p {original} {copy}",
        quote(&directory)
    ));
    match &database.manager {
        DetectedManager::Systemd { unit } => {
            lines.push(edit_unit(database, unit, &copy));
            lines.push(with_secrets(database, &format!("systemctl restart {unit}")));
        }
        DetectedManager::Pm2 { name, home } => lines.extend(pm2_steps(database, name, home, &copy)),
        _ => lines.push(format!(
            "# Stop process {} with SIGTERM, and start {copy} with the same arguments",
            database.pid
        )),
    }
    // Indented lines are never wrapped.
    lines.join("\n  ")
}

fn quote(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}

/// Returns the command that changes the unit, or else a comment that describes the edit.
fn edit_unit(database: &RunningDatabase, unit: &str, copy: &str) -> String {
    let arguments = &database.launch.arguments;
    // The database's user chooses its arguments, and a line break would add a setting to the unit.
    let is_printable = !arguments.concat().contains(char::is_control);
    // A process title has overwritten the arguments, so only the unit still has them.
    let hides_launch = database.profile.as_ref().is_some_and(|it| it.hides_launch);
    let is_direct = || systemd::program::query(unit).is_some_and(|it| database.runs(&it));
    if hides_launch || !is_printable || !is_direct() {
        return format!(
            "# Run `systemctl edit --full {unit}`, and make ExecStart= or its wrapper start {copy}. Keep the arguments"
        );
    }
    // systemd would expand `%` and `$`.
    let escape = |word: &String| shell_quote(word).replace('%', "%%").replace('$', "$$");
    let arguments: Vec<String> = arguments.iter().map(escape).collect();
    let settings = format!("ExecStart=\nExecStart={copy} {}", arguments.join(" "));
    drop_in_command(unit, "binary", &settings)
}

fn pm2_steps(database: &RunningDatabase, name: &str, home: &Path, copy: &str) -> Vec<String> {
    let (name, pm2) = (shell_quote(name), pm2_shell_command(home));
    let environment = &database.launch.environment;
    let script = environment.get("pm_exec_path").map(PathBuf::from);
    let script = script.unwrap_or_default();
    let is_whole_command = script.ends_with("bash") || script.ends_with("sh");
    if !database.runs(&script) && !is_whole_command {
        // `pm2 restart` keeps the application's arguments, variables and directory.
        return vec![
            format!(
                "# Find where the program that PM2 runs ({}) names the binary, and make it start {copy}",
                quote(&script).replace(char::is_control, " ")
            ),
            format!(
                "# for this node, with the same arguments. PM2 sets the variable `name` to {name} for it"
            ),
            with_secrets(
                database,
                &format!("{pm2} restart {name} --kill-timeout 300000"),
            ),
        ];
    }
    // PM2 defaults to the caller's directory, which would change a relative `--data-dir`.
    let directory = quote(&database.launch.working_dir);
    // The first restart raises the timeout, so that `delete` lets the database save its data.
    let recreate = format!(
        "{pm2} restart {name} --kill-timeout 300000 && {pm2} delete {name} && \
         {pm2} start \"$file\" --only {name} --cwd {directory} && {pm2} save"
    );
    vec![
        format!(
            "# In your ecosystem file, replace the binary in `script` of {name} with {copy}, and keep the arguments"
        ),
        "# Replace ECOSYSTEM_FILE with the path of that file".to_owned(),
        // A wrong file name must fail before the restart.
        format!(
            "file=$(realpath -e ECOSYSTEM_FILE) && {}",
            with_secrets(database, &recreate)
        ),
    ]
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
    use aegis_updates_host_os::process::launch::Launch;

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
