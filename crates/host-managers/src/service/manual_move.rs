//! The steps with which an operator makes a process manager start a node's own copy of a shared binary.
//! They keep the node's arguments, and need a service name that is the node's alone. All functions block.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Launch, shell_quote};

use super::detect::DetectedManager;
use super::pm2::namesake::id_among_namesakes;
use super::pm2::{App, pm2_shell_command};
use super::systemd::{self, drop_in_command};

/// A running database that an operator moves to its own copy of the binary.
pub struct ManualMove<'a> {
    pub pid: u32,
    pub launch: &'a Launch,
    /// A process title has overwritten the arguments, so only the manager still has them.
    pub hides_launch: bool,
    /// The path of the copy, quoted for the shell.
    pub copy: &'a str,
    /// Returns whether a path leads to the file that the database is executing.
    pub runs: &'a dyn Fn(&Path) -> bool,
    /// Adds the commands that must run before and after one that restarts the database.
    pub wrap_restart: &'a dyn Fn(&str) -> String,
}

impl DetectedManager {
    /// Returns the comments and commands that restart the database from its copy.
    pub fn manual_steps(&self, database: &ManualMove<'_>) -> Vec<String> {
        match self {
            Self::Systemd { unit } => vec![
                edit_unit(database, unit),
                (database.wrap_restart)(&format!("systemctl restart {}", shell_quote(unit))),
            ],
            Self::Pm2 { name, home } => pm2_steps(database, name, home),
            _ => vec![format!(
                "# Stop process {} with SIGTERM, and start {} with the same arguments",
                database.pid, database.copy
            )],
        }
    }

    /// If process `pid` shares its service's name with another process, returns the command that
    /// restarts only `pid`, with `port` appended to its name.
    pub fn rename_command(&self, pid: u32, port: u16) -> Option<String> {
        let Self::Pm2 { name, home } = self else {
            return None;
        };
        let app = App {
            name: name.clone(),
            home: home.clone(),
        };
        let id = id_among_namesakes(&app, pid)?;
        let name = shell_quote(&format!("{name}-{port}"));
        let pm2 = pm2_shell_command(home);
        Some(format!(
            "{pm2} restart {id} --name {name} --kill-timeout 300000 && {pm2} save"
        ))
    }
}

/// Returns the command that changes the unit, or else a comment that describes the edit.
fn edit_unit(database: &ManualMove<'_>, unit: &str) -> String {
    let copy = database.copy;
    let arguments = &database.launch.arguments;
    // The database's user chooses its arguments, and a line break would add a setting to the unit.
    let is_printable = !arguments.concat().contains(char::is_control);
    let is_direct = || systemd::program::query(unit).is_some_and(|it| (database.runs)(&it));
    if database.hides_launch || !is_printable || !is_direct() {
        let unit = shell_quote(unit);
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

fn pm2_steps(database: &ManualMove<'_>, name: &str, home: &Path) -> Vec<String> {
    let copy = database.copy;
    let name = shell_quote(name);
    let pm2 = pm2_shell_command(home);
    let environment = &database.launch.environment;
    let script = environment.get("pm_exec_path").map(PathBuf::from);
    let script = script.unwrap_or_default();
    let is_whole_command = script.ends_with("bash") || script.ends_with("sh");
    if !(database.runs)(&script) && !is_whole_command {
        // `pm2 restart` keeps the application's arguments, variables and directory.
        return vec![
            format!(
                "# Find where the program that PM2 runs ({}) names the binary, and make it start {copy}",
                quote(&script).replace(char::is_control, " ")
            ),
            format!(
                "# for this node, with the same arguments. PM2 sets the variable `name` to {name} for it"
            ),
            (database.wrap_restart)(&format!("{pm2} restart {name} --kill-timeout 300000")),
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
            (database.wrap_restart)(&recreate)
        ),
    ]
}

fn quote(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}
