//! Chooses a separate binary for each database node on a host, or explains how to create one.
//!
//! An update replaces one node's binary at a time. If several nodes ran the same file, the others
//! would switch to an untested release at their next crash, and a rollback of one would undo all.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host::process::detect::DetectedManager;
use aegis_updates_host::process::systemd::{drop_in_command, shell_quote};
use aegis_updates_host::process::{pm2_shell_command, proc, relocation};
use aegis_updates_host::storage::files::{self, io_context};
use aegis_updates_host::storage::guarded;
use anyhow::bail;
use toml_edit::{DocumentMut, value};

use super::discovery::{RunningDatabase, executes};
use super::naming::Installed;
use super::{claims, describes, node};
use crate::config::Config;

/// Holds a directory for each node. The shared binary's own directory is unsuitable, because it is
/// often Cargo's `target`, which `cargo clean` deletes.
const COPIES: &str = "/opt/aegis-updates";

/// Returns the path for the node's own copy of a shared binary, or `None` if its binary is not
/// shared. Fails with instructions unless `--set-up` is given and can move the node. Blocking.
pub fn own_path(
    database: &RunningDatabase,
    name: &str,
    set_up: bool,
    existing: Option<&Config>,
    installed: &Installed,
) -> anyhow::Result<Option<PathBuf>> {
    let others = proc::others_running_same_binary(database.pid).into_iter();
    let others: Vec<_> = others
        .filter_map(|pid| RunningDatabase::read(pid, None))
        .filter(|other| claims::check(other).is_ok())
        .collect();
    // A node that is stopped, or has moved, can still be started from the shared path.
    let mut shared_paths = installed
        .iter()
        .flat_map(|(_, it)| &it.database.shared_path);
    let own = Path::new(COPIES)
        .join(name)
        .join(database.binary.file_name().unwrap_or_default());
    // A unit's bind mount can outlast the configuration.
    let is_bound = executes(database.pid, &own) && !database.runs(&own);
    if others.is_empty() && !is_bound && !shared_paths.any(|path| database.runs(path)) {
        return Ok(None);
    }
    let mut nodes: Vec<&RunningDatabase> = others.iter().chain([database]).collect();
    nodes.sort_by_key(|node| node.port);
    let is_eligible = node::check_single_host(database).is_ok()
        && existing
            .is_none_or(|it| it.database.release_link.is_none() && database.is_started_as(it));
    let advice = match is_eligible.then(|| relocation::check_movable(database.pid)) {
        Some(Ok(())) if set_up => return Ok(Some(own)),
        Some(Ok(())) => "Run `aegis-updates adopt --set-up`. It restarts nothing, and each node moves to its own \
                         copy during its first roll, which protects its data.\n\n".to_owned(),
        Some(Err(why)) => format!("`--set-up` cannot separate them: {why:#}.\n\n"),
        None => String::new(),
    };
    let warning = match database.profile {
        Some(_) => "",
        None => {
            "\nwarning: these restarts are not protected. Up to Aegis 0.3.0, each erases all secrets in the node's \
                 vault, so export them first. A node also misses the SQL writes that its peers accept while it is down."
        }
    };
    let steps: Vec<String> = nodes.iter().map(|node| instructions(node)).collect();
    bail!(
        "several databases share {}, so they cannot be updated one at a time. Nothing was changed.\n\n\
         {advice}To separate them manually, follow these steps as root, and then run `aegis-updates adopt` again. Each \
         step restarts one database, so wait until it is healthy before the next.{warning}\n\n{}",
        database.binary.display(),
        steps.join("\n\n")
    )
}

/// Fails if a new node runs a file that another node's updates would still replace after the set-up.
pub(super) fn check_not_private(
    databases: &[RunningDatabase],
    installed: &Installed,
) -> anyhow::Result<()> {
    let is_new = |it: &&RunningDatabase| !installed.iter().any(|(_, config)| describes(config, it));
    for (path, owner) in installed {
        let (name, binary) = (&owner.node.name, &owner.database.install_path);
        let Some(new) = databases.iter().filter(is_new).find(|it| it.runs(binary)) else {
            continue;
        };
        let remedy = match &owner.database.shared_path {
            Some(shared) => format!(
                "Start the database from {} or from a copy",
                shared.display()
            ),
            None if databases.iter().any(|it| describes(owner, it)) => continue,
            None => format!("Start {name}, so that both can get a copy"),
        };
        bail!(
            "the database on port {} runs {}, which an update of {name} replaces. Nothing was changed. {remedy}. \
             If it is {name} itself, correct database.address in {}",
            new.port,
            binary.display(),
            path.display()
        );
    }
    Ok(())
}

/// Writes the paths of `config`'s binaries to its file, and keeps the rest as it is written. Blocking.
pub fn write_binary_paths(path: &Path, config: &Config) -> Result<(), files::Error> {
    let edit = || {
        // The parser's error quotes the file, which can contain secrets.
        let invalid = |_| std::io::Error::from(std::io::ErrorKind::InvalidData);
        let mut document: DocumentMut = files::read_text(path)?.parse().map_err(invalid)?;
        let database = &config.database;
        document["database"]["install_path"] = value(database.install_path.display().to_string());
        for (key, path) in [
            ("shared_path", &database.shared_path),
            ("working_dir", &database.working_dir),
        ] {
            if let Some(path) = path {
                document["database"][key] = value(path.display().to_string());
            }
        }
        Ok((
            guarded::target(path)?,
            document.to_string(),
            path.metadata()?.mode(),
        ))
    };
    let (file, text, mode) = edit().map_err(io_context("edit", path))?;
    files::write_durably(file.path(), text.as_bytes(), mode & 0o777)
}

/// Returns a comment and the commands that move one database to its own copy of the binary.
fn instructions(database: &RunningDatabase) -> String {
    let port = database.port;
    let file_name = database.binary.file_name().unwrap_or_default();
    let directory = files::parent(&database.binary).join(format!("node-{port}"));
    let quote = |path: PathBuf| shell_quote(&path.to_string_lossy());
    let (original, copy) = (
        quote(database.binary.clone()),
        quote(directory.join(file_name)),
    );
    let mut lines = vec![format!("# The database on port {port}")];
    if database.profile.is_none() && database.data_dir().is_none() {
        lines.push("# WARNING: it has no --data-dir, so a restart loses all its data. Export the data first, and add that flag".to_owned());
    }
    if database.profile.is_some() {
        lines.push("# WARNING: if it is its cluster's primary or leader, move that role to another member before the restart".to_owned());
    }
    lines.push(format!(
        "install -d {} && cp -p {original} {copy}",
        quote(directory)
    ));
    // The database's user chooses its arguments, and a line break would add a setting to the unit.
    let is_printable = !database
        .launch
        .arguments
        .concat()
        .contains(char::is_control);
    let hides_launch = database.profile.as_ref().is_some_and(|it| it.hides_launch);
    match &database.manager {
        // The process title has overwritten the arguments, so only the unit still has them.
        DetectedManager::Systemd { unit } if hides_launch => lines.push(format!(
            "# Run `systemctl edit --full {unit}`, change the program in ExecStart= to {copy}, and restart the unit"
        )),
        DetectedManager::Systemd { unit } if is_printable => {
            // systemd would expand `%` and `$`.
            let escape = |word: &String| shell_quote(word).replace('%', "%%").replace('$', "$$");
            let arguments: Vec<String> = database.launch.arguments.iter().map(escape).collect();
            let settings = format!("ExecStart=\nExecStart={copy} {}", arguments.join(" "));
            lines.push("# If the unit runs a wrapper script, change the path in that script instead of the next line".to_owned());
            lines.push(drop_in_command(unit, "binary", &settings));
            lines.push(format!("systemctl restart {unit}"));
        }
        DetectedManager::Pm2 { name, home } => {
            let (name, pm2) = (shell_quote(name), pm2_shell_command(home));
            lines.push(format!("# In your ecosystem file, set `script` of {name} to {copy} and `kill_timeout` to 300000"));
            lines.push("# Replace ECOSYSTEM_FILE with the path of that file".to_owned());
            // PM2 defaults to the caller's directory, which would change a relative `--data-dir`.
            let directory = quote(database.launch.working_dir.clone());
            // The first restart raises the timeout, so that `delete` lets the database save its
            // data. A wrong file name must fail before that.
            lines.push(format!(
                "file=$(realpath -e ECOSYSTEM_FILE) && {pm2} restart {name} --kill-timeout 300000 && {pm2} delete {name} && \
                 {pm2} start \"$file\" --only {name} --cwd {directory} && {pm2} save"
            ));
        }
        _ => lines.push(format!(
            "# Stop process {} with SIGTERM, and start {copy} with the same arguments",
            database.pid
        )),
    }
    // Indented lines are never wrapped.
    lines.join("\n  ")
}

#[cfg(test)]
mod tests {
    use aegis_updates_host::process::launch::Launch;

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
        let advice = instructions(&RunningDatabase {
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
        for wrong in ["printf", "systemctl restart", "--data-dir"] {
            assert!(!advice.contains(wrong), "{advice}");
        }
    }
}
