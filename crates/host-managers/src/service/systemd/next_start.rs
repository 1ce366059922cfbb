//! Derives the arguments and environment of a unit's next start, following systemd.exec(5) and
//! systemd.service(5).

use std::collections::BTreeMap;
use std::path::Path;

use aegis_updates_host_os::{Install, Launch, is_database_variable, proc, run_blocking};

use super::drift::{command_line, words};
use super::{Properties, Systemd, systemctl};
use crate::commands::run;
use crate::environment_file;
use crate::error::Error;
use crate::launch_inputs::read_start;
use crate::service::declared::{Hidden, UnitStart};

const PROPERTIES: &str = "ExecStart,ExecStartEx,Environment,EnvironmentFiles,PassEnvironment,\
    UnsetEnvironment,PAMName,WorkingDirectory,NeedDaemonReload,MainPID";
/// The beginnings of the variables that systemd derives from other settings of a unit.
const DERIVED_VARIABLES: [&str; 17] = [
    "CACHE_DIRECTORY",
    "CONFIGURATION_DIRECTORY",
    "FDSTORE",
    "LISTEN_FD",
    "LISTEN_PID",
    "LOGS_DIRECTORY",
    "LOG_NAMESPACE",
    "MAINPID",
    "MANAGERPID",
    "MONITOR_",
    "PIDFILE",
    "RUNTIME_DIRECTORY",
    "STATE_DIRECTORY",
    "SYSTEMD_",
    "TMPDIR",
    "TRIGGER_",
    "WATCHDOG_",
];
/// A file that seems to be missing in these may be hidden by the daemon's sandbox, or created later.
const HIDDEN_DIRECTORIES: [&str; 5] = ["/home", "/root", "/run", "/tmp", "/var/tmp"];
const FILE_BYTES_MAX: u64 = 1 << 20;

type Variables = BTreeMap<String, String>;

/// Which files the caller can see.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sight {
    /// The daemon, whose sandbox hides some directories.
    Sandboxed,
    /// The root helper.
    Full,
}

impl Systemd {
    pub async fn next_start(
        &self,
        install: &Install,
        running: &Launch,
        sight: Sight,
    ) -> Result<UnitStart, Error> {
        let (name, mut cat, mut globals) =
            (format!("systemd ({})", self.unit), systemctl(), systemctl());
        cat.args(["cat", "--", &self.unit]);
        globals.arg("show-environment");
        let (properties, source, globals) = tokio::join!(
            self.show(&self.unit, PROPERTIES),
            run(&name, cat),
            run(&name, globals)
        );
        let (properties, globals) = (properties?, Properties::parse(&globals?));
        let (install, running) = (install.clone(), running.clone());
        let needs_reload = properties.get("NeedDaemonReload") == "yes";
        let launch = run_blocking(move || {
            if !starts_directly(&properties, &install) {
                return Err(Hidden::Wrapper);
            }
            launch(
                &properties,
                &globals,
                &source.unwrap_or_default(),
                running,
                sight,
            )
        });
        Ok(UnitStart {
            unit: self.unit.clone(),
            launch: launch.await,
            needs_reload,
            changed_inputs: Vec::new(),
        })
    }
}

/// Whether the process shows the settings that the unit gives it. Blocking.
fn starts_directly(properties: &Properties, install: &Install) -> bool {
    let program = properties.program().unwrap_or_default();
    let line = properties
        .main_pid()
        .and_then(proc::command_line)
        .unwrap_or_default();
    // Valkey overwrites its arguments and environment with a process title.
    let has_title = line
        .first()
        .is_some_and(|it| it.contains(' ') && Path::new(it) != program);
    (install.is_own(&program) || install.is_shared(&program)) && !has_title
}

/// `globals` are the variables of every unit, and `source` is the text of this one. Blocking.
fn launch(
    properties: &Properties,
    globals: &Properties,
    source: &str,
    running: Launch,
    sight: Sight,
) -> Result<Launch, Hidden> {
    let environment = environment(properties, globals, &running, sight)?;
    let commands = source.replace("\\\n", " ");
    let commands = commands
        .lines()
        .filter_map(|it| it.trim_start().strip_prefix("ExecStart="));
    let known: Vec<String> = commands
        .flat_map(words)
        .chain(running.arguments.iter().cloned())
        .collect();
    let written = split(command_line(properties).unwrap_or_default(), &known)
        .into_iter()
        .skip(1);
    let arguments = match properties.get("ExecStartEx").contains("no-env-expand") {
        true => written.collect(),
        false => written
            .flat_map(|word| expand(&word, &environment))
            .collect(),
    };
    let working_dir = match properties.get("WorkingDirectory") {
        "" => "/".into(),
        path if path.starts_with('/') => path.into(),
        _ => running.working_dir,
    };
    Ok(Launch {
        arguments,
        environment,
        working_dir,
        ..running
    })
}

fn environment(
    properties: &Properties,
    globals: &Properties,
    running: &Launch,
    sight: Sight,
) -> Result<Variables, Hidden> {
    let passed = words(properties.get("PassEnvironment"));
    let mut variables = running.environment.clone();
    variables.retain(|name, _| {
        !is_database_variable(name)
            || DERIVED_VARIABLES.iter().any(|it| name.starts_with(it))
            || globals.0.contains_key(name)
            || passed.contains(name)
            || !properties.get("PAMName").is_empty()
    });
    for word in words(properties.get("Environment")) {
        variables.extend(
            word.split_once('=')
                .map(|(name, value)| (name.into(), value.into())),
        );
    }
    for (path, flags) in properties
        .get("EnvironmentFiles")
        .lines()
        .filter_map(|it| it.rsplit_once(" ("))
    {
        let is_optional = flags.contains("ignore_errors=yes");
        match read_file(path, is_optional && sight == Sight::Full) {
            // A start command may write such a file, and another may delete it again.
            Err(Hidden::MissingFile(_)) if is_optional && may_be_hidden(Path::new(path)) => {
                for (name, value) in running.environment.clone() {
                    variables.entry(name).or_insert(value);
                }
            }
            Err(Hidden::MissingFile(_)) if is_optional => {}
            read => variables.extend(read?),
        }
    }
    let unset = words(properties.get("UnsetEnvironment"));
    variables
        .retain(|name, value| !unset.contains(name) && !unset.contains(&format!("{name}={value}")));
    Ok(variables)
}

fn may_be_hidden(path: &Path) -> bool {
    HIDDEN_DIRECTORIES.iter().any(|it| path.starts_with(it))
}

/// `trusts_absence` is set if a file that seems to be missing counts as missing in any directory.
fn read_file(name: &str, trusts_absence: bool) -> Result<Vec<(String, String)>, Hidden> {
    let path = Path::new(name);
    let is_visible = !name.contains(['*', '?', '[']) && (trusts_absence || !may_be_hidden(path));
    if is_visible && path.try_exists().is_ok_and(|exists| !exists) {
        return Err(Hidden::MissingFile(path.into()));
    }
    let text = read_start(path, FILE_BYTES_MAX).and_then(|it| String::from_utf8(it).ok());
    let variables = text.and_then(|text| environment_file::parse(&text).ok());
    variables.ok_or_else(|| Hidden::UnreadableFile(path.into()))
}

/// Splits a command line that `systemctl show` has joined without quotes. `known` has the arguments
/// that may contain a space.
fn split(line: &str, known: &[String]) -> Vec<String> {
    let (mut arguments, mut rest) = (Vec::new(), Some(line));
    while let Some(line) = rest {
        let is_next = |word: &&str| {
            line.strip_prefix(word)
                .is_some_and(|it| it.is_empty() || it.starts_with(' '))
        };
        let candidates = known
            .iter()
            .map(String::as_str)
            .chain(line.split(' ').next());
        let word = candidates
            .filter(is_next)
            .max_by_key(|it| it.len())
            .unwrap_or(line);
        arguments.push(word.to_owned());
        rest = line.get(word.len() + 1..);
    }
    arguments
}

/// `$NAME` as a whole word becomes any number of arguments, and `${NAME}` is replaced within a word.
fn expand(word: &str, variables: &Variables) -> Vec<String> {
    let value = |name: &str| variables.get(name).map_or("", String::as_str);
    if let Some(name) = word
        .strip_prefix('$')
        .filter(|it| !it.starts_with(['{', '$']))
    {
        return words(value(name));
    }
    let (mut expanded, mut rest) = (String::new(), word);
    while let Some((before, after)) = rest.split_once('$') {
        let (replacement, after) = match after.strip_prefix('{').and_then(|it| it.split_once('}')) {
            Some((name, after)) => (value(name), after),
            None => ("$", after.strip_prefix('$').unwrap_or(after)),
        };
        expanded.extend([before, replacement]);
        rest = after;
    }
    vec![expanded + rest]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(shown: &str, source: &str) -> Result<Launch, Hidden> {
        let names = ["REMOVED", "STATE_DIRECTORY", "GLOBAL", "PATH"];
        let running = Launch {
            arguments: vec!["old name".to_owned()],
            environment: names.map(|it| (it.to_owned(), "0".to_owned())).into(),
            working_dir: "/".into(),
            owner: None,
            limits: Default::default(),
        };
        launch(
            &Properties::parse(shown),
            &Properties::parse("GLOBAL=0"),
            source,
            running,
            Sight::Full,
        )
    }

    #[test]
    fn arguments_keep_their_spaces_and_are_expanded() {
        let shown = "ExecStart={ path=/db ; argv[]=/db old name new name $MORE $NONE -x=${MORE}$$ ; ignore_errors=no }\n\
                     Environment=\"MORE=-a 'b c'\"";
        let launch = next(shown, "ExecStart=/db '%i name' \\\n 'new name' $MORE").unwrap();
        assert_eq!(
            launch.arguments,
            ["old name", "new name", "-a", "b c", "-x=-a 'b c'$"]
        );
    }

    #[test]
    fn missing_optional_runtime_file_changes_nothing() {
        let launch = next("EnvironmentFiles=/run/missing (ignore_errors=yes)", "").unwrap();
        assert!(launch.environment.contains_key("REMOVED"));
    }

    #[test]
    fn environment_has_only_what_the_unit_still_declares() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "B=2\n").unwrap();
        let shown = format!(
            "Environment=A=1 B=1 C=1\nUnsetEnvironment=C\nEnvironmentFiles={} (ignore_errors=no)\n\
             EnvironmentFiles=/missing (ignore_errors=yes)",
            file.path().display()
        );
        let pairs = next(&shown, "")
            .unwrap()
            .environment
            .into_iter()
            .map(|(name, value)| name + &value);
        assert_eq!(
            Vec::from_iter(pairs),
            ["A1", "B2", "GLOBAL0", "PATH0", "STATE_DIRECTORY0"]
        );
        assert_eq!(
            next(&shown.replace("=yes", "=no"), ""),
            Err(Hidden::MissingFile("/missing".into()))
        );
    }
}
