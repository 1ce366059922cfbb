//! Detects drift in a systemd unit: a change that the next restart would apply to the database and
//! that a rollback could not undo.
//!
//! If the unit runs the database directly, its arguments and variables are compared with those of
//! the process. That is impossible through a wrapper script or an environment file, so those are
//! reported as `LaunchInputs`, which the caller compares with their earlier values.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{proc, resolve_install_path};
use aegis_updates_model::settings::describe_argument_change;

use super::Properties;
use crate::launch_inputs::{LaunchInputs, read_start};

/// The command line and environment of a database that its unit runs without a wrapper.
pub(crate) struct DirectProcess {
    pub arguments: Vec<String>,
    pub environment: BTreeMap<String, String>,
}

impl DirectProcess {
    /// Returns `None` if the unit starts process `pid` through a wrapper, or it cannot be read.
    /// A wrapper is any program that is not among the database's `programs`.
    pub(crate) fn read(properties: &Properties, pid: u32, programs: &[PathBuf]) -> Option<Self> {
        // Both are empty for a moment while the process is executing a new program.
        let arguments = proc::command_line(pid).filter(|words| !words.concat().is_empty())?;
        let environment = proc::environment(pid).filter(|variables| !variables.is_empty())?;
        // A wrapper that calls `exec` leaves the database as the main process.
        let is_direct = properties.main_pid() == Some(pid)
            && programs.contains(&resolve_install_path(&properties.program()?));
        is_direct.then_some(Self {
            arguments,
            environment,
        })
    }

    /// Describes how a restart would change the arguments or the environment.
    pub(crate) fn drift(&self, unit: &str, properties: &Properties) -> Option<String> {
        // systemd expands variables only at start, so such a command line cannot be compared.
        let configured = command_line(properties).filter(|line| !line.contains('$'));
        if let Some(configured) = configured.filter(|line| *line != self.arguments.join(" ")) {
            let [before, after] = [self.arguments.join(" ").as_str(), configured]
                .map(|line| Vec::from_iter(line.split(' ').map(str::to_owned)));
            let change = describe_argument_change(&before, &after);
            return Some(format!(
                "{unit} would restart the database {change}, which a rollback cannot undo"
            ));
        }
        // `EnvironmentFile=` overrides `Environment=`.
        if !properties.get("EnvironmentFiles").is_empty() {
            return None;
        }
        let names = changed_variables(&words(properties.get("Environment")), &self.environment);
        (!names.is_empty()).then(|| {
            let names = names.join("`, `");
            format!("{unit} would restart the database with different values for `{names}`, which a rollback cannot undo")
        })
    }
}

/// Returns the settings and files that determine how the unit starts process `pid`. Blocking.
pub(crate) fn launch_inputs(properties: &Properties, pid: u32, is_direct: bool) -> LaunchInputs {
    let mut inputs = LaunchInputs::default();
    let command_line = command_line(properties).unwrap_or_default();
    let environment_files = properties.get("EnvironmentFiles");
    if !is_direct || command_line.contains('$') || !environment_files.is_empty() {
        inputs.add_setting("ExecStart=", command_line);
        inputs.add_setting("Environment=", properties.get("Environment"));
    }
    // Each line has the form `/etc/default/aegis (ignore_errors=no)`.
    for line in environment_files.lines() {
        let (path, flags) = line.rsplit_once(" (").unwrap_or((line, ""));
        let path = Path::new(path);
        // Start commands may write such a file, and delete it once the database runs.
        let is_temporary = flags.contains("ignore_errors=yes") && path.starts_with("/run");
        if !is_temporary || path.exists() {
            inputs.add_file(path);
        }
    }
    // A wrapper script is named in `ExecStart=`, or in the command line of a process that is
    // between the main process and the database.
    let group = proc::control_group(pid);
    let wrappers = proc::ancestors(pid).take_while(|parent| proc::control_group(*parent) == group);
    let wrapper_words = wrappers.filter_map(proc::command_line).flatten();
    let words = command_line.split(' ').map(str::to_owned);
    for word in words.chain(wrapper_words) {
        if read_script(Path::new(&word)).is_some() {
            inputs.add_file(Path::new(&word));
        }
    }
    inputs
}

/// Extracts the command line from the `ExecStart` property, which looks like
/// `{ path=/x/db ; argv[]=/x/db --port 1 ; ignore_errors=no ; … }`.
pub(super) fn command_line(properties: &Properties) -> Option<&str> {
    let (_, rest) = properties.get("ExecStart").split_once("argv[]=")?;
    Some(rest.split_once(" ; ignore_errors=")?.0)
}

/// Returns the start of a file that begins with `#!`. Blocking.
pub(super) fn read_script(path: &Path) -> Option<String> {
    const BYTES_MAX: u64 = 64 << 10;
    read_start(path, 2).filter(|start| path.is_absolute() && start == b"#!")?;
    Some(String::from_utf8_lossy(&read_start(path, BYTES_MAX)?).into_owned())
}

/// Returns the names of the unit's variables that are missing or different in the process. The
/// values are left out because they may be secrets.
fn changed_variables(
    unit_variables: &[String],
    process_env: &BTreeMap<String, String>,
) -> Vec<String> {
    let pairs = unit_variables
        .iter()
        .filter_map(|word| word.split_once('='));
    let differs = |(name, value): &(&str, &str)| {
        process_env
            .get(*name)
            .is_none_or(|process_env| process_env != value)
    };
    pairs
        .filter(differs)
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// Splits a list in systemd's syntax. Numeric escape sequences are not decoded.
pub fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.extend(characters.next().map(|escaped| match escaped {
                'n' => '\n',
                't' => '\t',
                's' => ' ',
                other => other,
            })),
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(character),
            ' ' | '\t' if quote.is_none() => words.push(std::mem::take(&mut word)),
            _ => word.push(character),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
