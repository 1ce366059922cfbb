//! The arguments, environment, directory, user and limits that a database is started with.
//!
//! A `Launch` comes either from the configuration or from `/proc`. Comparing the two shows what a
//! restart would change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use aegis_updates_model::settings::{LaunchSettings, mask_arguments};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

use super::proc;
use crate::system::session::{Owner, ResourceLimits};

/// Everything except the binary that is needed to start a database. `Debug` omits the fields,
/// because the environment can hold secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    /// The arguments, without the program name.
    pub arguments: Vec<String>,
    /// The complete environment. Nothing is inherited.
    pub environment: BTreeMap<String, String>,
    pub working_dir: PathBuf,
    /// `None` means the supervisor's own user.
    pub owner: Option<Owner>,
    pub limits: ResourceLimits,
}

/// Variables that login sessions and service managers set. They do not configure the database.
const SESSION_VARIABLES: [&str; 27] = [
    "CREDENTIALS_DIRECTORY",
    "DBUS_SESSION_BUS_ADDRESS",
    "DEBIAN_FRONTEND",
    "HOME",
    "HOSTNAME",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "LANG",
    "LANGUAGE",
    "LOGNAME",
    "LS_COLORS",
    "MAIL",
    "MANAGERPID",
    "MEMORY_PRESSURE_WATCH",
    "MEMORY_PRESSURE_WRITE",
    "NOTIFY_SOCKET",
    "OLDPWD",
    "PATH",
    "PWD",
    "SHELL",
    "SHLVL",
    "SUDO_COMMAND",
    "SYSTEMD_EXEC_PID",
    "TERM",
    "USER",
    "WATCHDOG_USEC",
    "_",
];
const SESSION_VARIABLE_PREFIXES: [&str; 5] = ["LC_", "PM2_", "SSH_", "SUDO_", "XDG_"];

impl Launch {
    /// Reads how process `pid` was started. Returns `None` if it has exited or this user may not
    /// inspect it.
    pub fn from_pid(pid: u32) -> Option<Self> {
        let (owner, open_files) = proc::owner_and_file_limit(pid)?;
        // By default a database gets this process's hard limit, so only a higher limit needs to be
        // recorded.
        let own_hard_limit = getrlimit(Resource::Nofile).maximum;
        let open_files = open_files
            .filter(|files| own_hard_limit.is_some_and(|own_hard_limit| *files > own_hard_limit));
        Some(Self {
            arguments: proc::command_line(pid)?.into_iter().skip(1).collect(),
            environment: proc::environment(pid)?,
            working_dir: std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?,
            owner: Some(owner),
            limits: ResourceLimits {
                open_files,
                ..ResourceLimits::default()
            },
        })
    }

    pub fn settings(&self) -> LaunchSettings {
        LaunchSettings {
            arguments: self.arguments.clone(),
            variables: self.environment.clone(),
        }
    }

    pub fn with_settings(&self, settings: LaunchSettings) -> Self {
        Self {
            arguments: settings.arguments,
            environment: settings.variables,
            ..self.clone()
        }
    }

    /// Returns the environment without the variables that any session has.
    pub fn database_variables(&self) -> impl Iterator<Item = (&String, &String)> {
        let variables = self.environment.iter();
        variables.filter(|(name, _)| is_database_variable(name))
    }

    /// Describes how this running database differs from `desired`, or returns `None` if a restart
    /// would change nothing. Environment variables are listed by name only.
    pub fn describe_difference(&self, desired: &Self) -> Option<String> {
        let mut differences = Vec::new();
        // Flags that only one side has.
        let (running, configured) = (options(&self.arguments), options(&desired.arguments));
        for (label, flags, other_flags) in [
            ("running with", &running, &configured),
            ("configured with", &configured, &running),
        ] {
            let unmatched = flags.iter().filter(|option| !other_flags.contains(option));
            let unmatched: Vec<_> = unmatched.map(FlagWithValues::to_string).collect();
            if !unmatched.is_empty() {
                differences.push(format!("{label} {}", unmatched.join(" ")));
            }
        }
        // Environment variables. A session variable counts only if it is configured.
        let names = self.environment.keys().chain(desired.environment.keys());
        let names: BTreeSet<_> = names
            .filter(|name| is_database_variable(name) || desired.environment.contains_key(*name))
            .filter(|name| self.environment.get(*name) != desired.environment.get(*name))
            .map(String::as_str)
            .collect();
        if !names.is_empty() {
            let names = names.into_iter().collect::<Vec<_>>().join(", ");
            differences.push(format!("environment variables differ: {names}"));
        }
        // The working directory and the user.
        let configured = desired.working_dir.canonicalize();
        let configured = configured.unwrap_or_else(|_| desired.working_dir.clone());
        if self.working_dir != configured {
            let (running, configured) = (self.working_dir.display(), configured.display());
            differences.push(format!(
                "running in {running} instead of the configured {configured}"
            ));
        }
        let user = |launch: &Self| launch.owner.as_ref().map(|owner| owner.user);
        if let (Some(running), Some(configured)) = (user(self), user(desired).or_else(current_user))
            && running != configured
        {
            differences.push(format!(
                "running as user {running} instead of the configured user {configured}"
            ));
        }
        (!differences.is_empty()).then(|| differences.join("; "))
    }
}

/// Returns the value of any of the flags in `names`, given as `--flag value` or `--flag=value`.
pub fn argument(arguments: &[String], names: &[&str]) -> Option<String> {
    let pairs = arguments.iter().zip(arguments.iter().skip(1));
    let separate = pairs
        .filter(|(flag, _)| names.contains(&flag.as_str()))
        .map(|(_, value)| value.clone());
    let joined = arguments.iter().filter_map(|word| {
        let (flag, value) = word.split_once('=')?;
        names.contains(&flag).then(|| value.to_owned())
    });
    separate.chain(joined).next()
}

fn current_user() -> Option<u32> {
    Some(rustix::process::getuid().as_raw())
}

pub fn is_database_variable(name: &str) -> bool {
    !SESSION_VARIABLES.contains(&name)
        && !SESSION_VARIABLE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// A flag with its values.
#[derive(PartialEq, Eq)]
struct FlagWithValues(Vec<String>);

/// Groups each flag with the values that follow it, preserving their order.
fn options(arguments: &[String]) -> Vec<FlagWithValues> {
    let mut options: Vec<FlagWithValues> = Vec::new();
    for word in arguments {
        match options.last_mut() {
            Some(FlagWithValues(words)) if !word.starts_with('-') && words[0].starts_with('-') => {
                words.push(word.clone());
            }
            _ => options.push(FlagWithValues(vec![word.clone()])),
        }
    }
    options
}

impl fmt::Display for FlagWithValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", mask_arguments(&self.0).join(" "))
    }
}

impl fmt::Debug for Launch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Launch")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn launch(arguments: &str, environment: &[(&str, &str)]) -> Launch {
        let to_owned_pair =
            |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Launch {
            arguments: arguments.split_whitespace().map(str::to_owned).collect(),
            environment: environment.iter().map(to_owned_pair).collect(),
            working_dir: PathBuf::from("/srv"),
            owner: None,
            limits: ResourceLimits::default(),
        }
    }

    #[test]
    fn difference_names_arguments_and_hides_secrets() {
        let running = launch("-p 9091 --data-dir /a -v", &[("PATH", "/bin"), ("X", "1")]);
        assert_eq!(running.describe_difference(&running), None);
        let same = launch("-v --data-dir /a -p 9091", &[("X", "1")]);
        assert_eq!(
            running.describe_difference(&same),
            None,
            "argument order and PATH are ignored"
        );
        let other = launch("-p 9092 --data-dir /a --password horse", &[("X", "2")]);
        let difference = running.describe_difference(&other).unwrap();
        assert!(
            difference.contains("running with `-p 9091` `-v`; configured with `-p 9092`"),
            "{difference}"
        );
        assert!(
            difference.ends_with("environment variables differ: X")
                && !difference.contains("horse"),
            "{difference}"
        );
    }

    #[test]
    fn reads_launch_settings_from_proc() {
        let this_process = Launch::from_pid(std::process::id()).unwrap();
        assert_eq!(this_process.working_dir, std::env::current_dir().unwrap());
        assert_eq!(this_process.describe_difference(&this_process), None);
        assert!(Launch::from_pid(u32::MAX).is_none());
    }
}
