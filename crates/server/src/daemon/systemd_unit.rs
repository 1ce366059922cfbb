//! The daemon's own systemd unit: its name, the sandbox exceptions that this host needs, and
//! running a command inside the same sandbox. All functions block.

use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use aegis_updates_host_managers::systemd::drop_in_command;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, shell_quote};
use rustix::process::Signal;

use crate::config::{Config, DEFAULT_PATH};

/// The directories that the packaged unit can write to, besides its own.
const WRITABLE: [&str; 4] = ["/opt", "/usr/local", "/srv", "/var/lib/aegis"];
/// The directories that `ProtectHome=` and `PrivateTmp=` hide.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];
/// The prefixes of the `[Service]` settings that control the service's life cycle, and are not part
/// of its sandbox.
const LIFE_CYCLE: [&str; 7] = [
    "Type=",
    "Exec",
    "Restart",
    "Timeout",
    "KillMode=",
    "RuntimeDirectory",
    "Watchdog",
];

/// The installed unit that runs the daemon with a given configuration file.
pub struct DaemonUnit {
    /// The name of the template instance, if the host runs several daemons.
    instance: Option<String>,
    /// The unit's file and drop-ins.
    definition: String,
}

/// Returns the template instance that runs a configuration file: `db1` for
/// `/etc/aegis-updates/db1.toml`.
pub(crate) fn instance_name(config_path: &Path) -> Option<String> {
    let default = Path::new(DEFAULT_PATH);
    let is_instance = config_path != default
        && config_path.parent() == default.parent()
        && config_path.extension() == default.extension();
    let name = config_path.file_stem()?.to_str()?;
    is_instance.then(|| name.to_owned())
}

/// Returns the `--config` argument for a suggested command, or an empty string for the default
/// path.
pub fn config_flag(config: &Path) -> String {
    if config == Path::new(DEFAULT_PATH) {
        return String::new();
    }
    format!(" --config {}", shell_quote(&config.to_string_lossy()))
}

impl DaemonUnit {
    /// Returns `None` if the host has no systemd, or no unit runs this configuration file.
    pub fn for_config(config_path: &Path) -> Option<Self> {
        let instance = instance_name(config_path);
        let is_packaged = instance.is_some() || config_path == Path::new(DEFAULT_PATH);
        if !is_packaged || !Path::new("/run/systemd/system").is_dir() {
            return None;
        }
        let mut unit = Self {
            instance,
            definition: String::new(),
        };
        unit.definition = systemctl(&["cat", &unit.name()])?;
        Some(unit)
    }

    /// Returns the unit's name, without the `.service` suffix.
    pub fn name(&self) -> String {
        match &self.instance {
            Some(instance) => format!("aegis-updates@{instance}"),
            None => "aegis-updates".to_owned(),
        }
    }

    pub fn is_active(&self) -> bool {
        systemctl(&["is-active", &self.name()]).is_some()
    }

    /// Returns whether the daemon has started.
    pub fn enable_and_start(&self) -> bool {
        systemctl(&["enable", "--now", &self.name()]).is_some()
    }

    /// Returns whether the daemon has stopped.
    pub fn stop(&self) -> bool {
        systemctl(&["stop", &self.name()]).is_some()
    }

    /// Returns whether the daemon has stopped, and stays stopped after a reboot.
    pub fn disable_and_stop(&self) -> bool {
        systemctl(&["disable", "--now", &self.name()]).is_some()
    }

    pub fn is_enabled(&self) -> bool {
        systemctl(&["is-enabled", &self.name()]).is_some()
    }

    /// Writes a drop-in with the exceptions that `config` needs, and returns its path. Returns
    /// `None` if none are needed.
    pub fn write_drop_in(&self, config: &Config) -> Result<Option<PathBuf>, files::Error> {
        let settings = required_settings(config, self.instance.as_deref());
        if settings.is_empty() {
            return Ok(None);
        }
        let directory = PathBuf::from(format!("/etc/systemd/system/{}.service.d", self.name()));
        files::create_public_dirs(&directory)
            .map_err(io_context("create the directory", &directory))?;
        let path = directory.join("adopt.conf");
        let text = format!(
            "# Written by `aegis-updates adopt`.\n[Service]\n{}\n",
            settings.join("\n")
        );
        files::write_durably(&path, text.as_bytes(), 0o644)?;
        systemctl(&["daemon-reload"]);
        Ok(Some(path))
    }

    /// Returns the shell command that adds the exceptions which `config` needs and the unit lacks.
    pub(crate) fn fix_command(&self, config: &Config) -> Option<String> {
        let mut missing = required_settings(config, self.instance.as_deref());
        missing.retain(|setting| !self.definition.lines().any(|line| line == setting));
        let name = self.name();
        let add = drop_in_command(&format!("{name}.service"), "host", &missing.join("\n"));
        let restart = if self.is_enabled() || self.is_active() {
            format!(" && systemctl restart {name}")
        } else {
            String::new()
        };
        // systemd ignores an exception for a directory that does not exist yet.
        let data_dir = shell_quote(&config.node.data_dir.to_string_lossy());
        (!missing.is_empty()).then(|| format!("mkdir -p -m 700 {data_dir} && {add}{restart}"))
    }

    /// Returns a `systemd-run` command that waits for a program with this unit's sandbox and
    /// environment. The caller appends the program and its arguments.
    pub fn sandboxed_command(&self) -> std::io::Result<Command> {
        let mut command = Command::new("systemd-run");
        command.args(["--quiet", "--collect", "--pipe", "--wait"]);
        let definition = self
            .definition
            .replace("%i", self.instance.as_deref().unwrap_or_default());
        command.args(
            super::unit_environment::conceal(sandbox_settings(&definition))?
                .iter()
                .map(|setting| format!("--property={setting}")),
        );
        Ok(command)
    }
}

/// Extracts the sandbox and environment settings from the output of `systemctl cat`.
fn sandbox_settings(definition: &str) -> Vec<String> {
    const CAPABILITIES: &str = "CapabilityBoundingSet=";
    let (mut settings, mut is_service) = (Vec::<String>::new(), false);
    for line in definition.replace("\\\n", " ").lines().map(str::trim) {
        if line.starts_with('[') {
            is_service = line == "[Service]";
        }
        let is_setting = is_service && line.contains('=') && !line.starts_with(['#', ';']);
        if !is_setting || LIFE_CYCLE.iter().any(|prefix| line.starts_with(prefix)) {
            continue;
        }
        // Capability lists add up in a unit file, but `systemd-run` keeps only the last one.
        let added = line
            .strip_prefix(CAPABILITIES)
            .filter(|names| names.starts_with("CAP_"));
        let earlier = settings
            .iter_mut()
            .rfind(|setting| setting.starts_with(CAPABILITIES));
        match added.zip(earlier) {
            Some((added, earlier)) => *earlier = format!("{earlier} {added}"),
            None => settings.push(line.to_owned()),
        }
    }
    settings
}

/// Returns the `[Service]` settings that the packaged unit needs in order to manage this host.
fn required_settings(config: &Config, instance: Option<&str>) -> Vec<String> {
    let own_directory = instance.map_or("aegis-updates".to_owned(), |name| {
        format!("aegis-updates-{name}")
    });
    let own_directories = ["/var/lib", "/run"].map(|parent| Path::new(parent).join(&own_directory));
    let is_under =
        |path: &Path, parents: &[&str]| parents.iter().any(|parent| path.starts_with(parent));
    let database = &config.database;
    let written = [
        Some(files::parent(database.install().swap_path()).to_owned()),
        database.data(),
        Some(config.node.data_dir.clone()),
        Some(files::parent(&config.node.control_socket).to_owned()),
    ];
    let resolve = |path: PathBuf| path.canonicalize().unwrap_or(path);
    let mut written: Vec<PathBuf> = written.into_iter().flatten().map(resolve).collect();
    written.retain(|path| {
        !is_under(path, &WRITABLE) && !own_directories.iter().any(|own| path.starts_with(own))
    });
    // The database's user can choose its data directory, and must not be able to add settings.
    let is_special = |character: char| character.is_control() || "\"\\%".contains(character);
    written.retain(|path| !path.to_string_lossy().contains(is_special));
    written.dedup();

    // The `-` prefix lets the daemon start while a disk is not mounted.
    let mut settings: Vec<String> = written
        .iter()
        .map(|path| format!("ReadWritePaths=\"-{}\"", path.display()))
        .collect();
    let accessed = || {
        written
            .iter()
            .chain(&database.shared_path)
            .chain(&database.pm2_home)
            .chain(&database.ca_file)
            .chain(&database.credentials_file)
            .chain(
                database
                    .http
                    .iter()
                    .flat_map(|http| http.client_certificate.iter().chain(&http.environment_file)),
            )
    };
    if accessed().any(|path| is_under(path, &HOMES)) {
        settings.push("ProtectHome=read-only".to_owned());
    }
    if accessed().any(|path| is_under(path, &TEMPORARY)) {
        settings.push("PrivateTmp=no".to_owned());
    }
    // The daemon runs `pm2` as the user who owns that PM2.
    let pm2_home = database.pm2_home.as_ref();
    if pm2_home.is_some_and(|home| {
        home.metadata()
            .map_or(!home.starts_with("/root"), |home| home.uid() != 0)
    }) {
        settings.push("CapabilityBoundingSet=CAP_SETGID CAP_SETUID".to_owned());
    }
    settings
}

/// Runs `systemctl` and returns its output if it succeeds.
fn systemctl(arguments: &[&str]) -> Option<String> {
    // In its own process group, Ctrl-C does not make it fail as if the unit were at fault.
    let mut command = Command::new("systemctl");
    command.args(arguments).process_group(0);
    let mut output = command.output().ok()?;
    // Ctrl-C can still reach the new process before it has left this group.
    if output.status.signal() == Some(Signal::INT.as_raw()) {
        output = command.output().ok()?;
    }
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(database: &str) -> Vec<String> {
        let text = format!(
            "[node]\nname = \"db1\"\n[database]\naddress = \"http://127.0.0.1:9090\"\n{database}"
        );
        required_settings(&toml::from_str(&text).unwrap(), None)
    }

    #[test]
    fn exceptions_cover_only_paths_outside_the_sandbox() {
        assert!(
            settings("install_path = '/opt/aegis/db'\ndata_dir = '/var/lib/aegis/db1'").is_empty()
        );
        assert_eq!(
            settings("install_path = '/usr/bin/db'\ndata_dir = '/data/my db'"),
            [
                "ReadWritePaths=\"-/usr/bin\"",
                "ReadWritePaths=\"-/data/my db\""
            ]
        );
        assert_eq!(
            settings("install_path = '/run/user/9/bin/db'"),
            [
                "ReadWritePaths=\"-/run/user/9/bin\"",
                "ProtectHome=read-only"
            ]
        );
        assert_eq!(
            settings("install_path = '/opt/aegis/db'\npm2_home = '/run/user/9/.pm2'"),
            [
                "ProtectHome=read-only",
                "CapabilityBoundingSet=CAP_SETGID CAP_SETUID"
            ]
        );
    }

    #[test]
    fn path_cannot_add_settings_to_the_unit() {
        let database = "install_path = '/opt/db'\ndata_dir = \"/x\\\"\\nExecStartPre=/bin/evil\"";
        assert_eq!(settings(database), Vec::<String>::new());
    }

    #[test]
    fn sandbox_combines_the_unit_and_its_drop_ins() {
        let definition = "[Unit]\nAfter=x\n[Service]\nExecStart=/bin/x\n# A=b\nCapabilityBoundingSet=CAP_KILL\nProtectHome=yes\n\
            [Install]\nWantedBy=y\n[Service]\nCapabilityBoundingSet=CAP_SETUID\n";
        assert_eq!(
            sandbox_settings(definition),
            [
                "CapabilityBoundingSet=CAP_KILL CAP_SETUID",
                "ProtectHome=yes"
            ]
        );
    }

    #[test]
    fn packaged_unit_has_the_assumed_writable_paths() {
        let unit = include_str!("../../../../deploy/systemd/aegis-updates.service");
        let line = format!("ReadWritePaths=-{}", WRITABLE.join(" -"));
        assert!(unit.lines().any(|other| other == line), "{line}");
    }
}
