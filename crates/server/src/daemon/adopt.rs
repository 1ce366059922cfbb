//! Implements `adopt`, which finds the database that is running on this host and generates a
//! configuration that matches it.
//!
//! It does not start or stop anything. It writes only the configuration file and, if needed, an
//! environment file for variables that may be secret.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};

use aegis_updates_host::files;
use aegis_updates_host::files::io_context;
use aegis_updates_host::process::detect::{DetectedManager, detect_manager};
use aegis_updates_host::process::launch::Launch;
use aegis_updates_host::process::proc;
use toml::{Table, Value};

use crate::config::database::argument;

/// The name of the database's binary, and its default port.
const BINARY_NAME: &str = "aegis-server";
const DEFAULT_PORT: u16 = 9090;

/// The arguments of `adopt`.
pub struct AdoptOptions {
    pub port: Option<u16>,
    pub name: Option<String>,
    pub config: PathBuf,
}

/// The generated configuration, before it is written.
pub struct GeneratedConfig {
    /// A description of what was detected, as lines to show the user.
    pub summary: Vec<String>,
    pub config: String,
    /// The path and contents of the environment file, if the database needs variables to restart.
    pub environment: Option<(PathBuf, String)>,
}

/// A running database process, as detected through `/proc`.
struct RunningDatabase {
    pid: u32,
    binary: PathBuf,
    port: u16,
    /// The address that it listens on. `None` if it listens on all addresses or on loopback.
    host: Option<String>,
    /// Whether other hosts can reach it.
    is_exposed: bool,
    launch: Launch,
    manager: DetectedManager,
}

/// Detects the database and generates its configuration. Blocking.
pub fn adopt(options: &AdoptOptions) -> Result<GeneratedConfig, String> {
    // Derive the node's name and the database's URL from the running process's arguments.
    let database = find_database(options.port)?;
    let argument_value = |names: &[&str]| argument(&database.launch.arguments, names);
    let node_id = argument_value(&["--node-id"]);
    let name = options.name.clone().or_else(|| node_id.clone());
    let name = name.unwrap_or_else(|| host_name().unwrap_or_else(|| "node-1".to_owned()));
    let name = node_name(&name);
    let tls_certificate =
        argument_value(&["--tls-cert"]).filter(|_| has_flag(&database.launch, "--tls"));
    let scheme = if tls_certificate.is_some() {
        "https"
    } else {
        "http"
    };
    let url = |host: &str| format!("{scheme}://{host}:{}", database.port);

    let mut node = Table::new();
    set_string(&mut node, "name", name.clone());
    // The node joins as observe-only, so updates cannot act on it until an operator runs `node
    // arm`.
    node.insert("joins_watched".to_owned(), Value::Boolean(true));
    let (mut listen, mut database_table) = (Table::new(), Table::new());
    let host = database.host.as_deref().unwrap_or("127.0.0.1");
    set_string(&mut database_table, "address", url(host));
    // If other hosts can reach the database, they also need a reachable address for this daemon.
    let listen_ip = database.host.as_ref().and_then(|host| host.parse().ok());
    if let Some(ip) = listen_ip
        .or_else(|| outbound_address(&database.launch))
        .filter(|_| database.is_exposed)
    {
        // `members` is for other daemons, and the other two are for the load balancer's health
        // checks.
        for (key, port) in [("members", 7461), ("probes", 7462), ("agent_check", 7463)] {
            set_string(&mut listen, key, SocketAddr::new(ip, port));
        }
        if database.host.is_none() {
            set_string(
                &mut database_table,
                "address_advertised",
                url(&ip.to_string()),
            );
        }
    }
    if let Some(node_id) = node_id.filter(|id| *id != name) {
        set_string(&mut database_table, "node_id", node_id);
    }
    if let Some(certificate) = tls_certificate {
        set_string(&mut database_table, "ca_file", certificate);
    }
    set_string(
        &mut database_table,
        "install_path",
        database.binary.display(),
    );
    let data_dir = argument_value(&["--data-dir", "-d"]).map(PathBuf::from);
    // With the built-in supervisor, the data directory is already in the configured arguments.
    let has_external_manager = matches!(
        database.manager,
        DetectedManager::Systemd { .. } | DetectedManager::Pm2 { .. }
    );
    if let Some(data_dir) = data_dir.filter(|_| has_external_manager) {
        set_string(
            &mut database_table,
            "data_dir",
            database.launch.working_dir.join(data_dir).display(),
        );
    }
    let environment = configure_manager(&mut database_table, &database, &options.config)?;
    // Assemble the file, omitting empty tables.
    let mut document = Table::new();
    for (key, table) in [
        ("node", node),
        ("listen", listen),
        ("database", database_table),
    ] {
        if !table.is_empty() {
            document.insert(key.to_owned(), Value::Table(table));
        }
    }
    Ok(GeneratedConfig {
        summary: database.describe(),
        config: toml::to_string(&document).map_err(|error| error.to_string())?,
        environment,
    })
}

/// Adds the process manager's settings to the `[database]` table. For the built-in supervisor,
/// these include everything needed to start the database the same way. Returns the environment
/// file, if one is needed.
fn configure_manager(
    database_table: &mut Table,
    database: &RunningDatabase,
    config: &Path,
) -> Result<Option<(PathBuf, String)>, String> {
    match &database.manager {
        DetectedManager::Systemd { unit } => {
            set_string(database_table, "manager", "systemd");
            set_string(database_table, "unit", unit);
        }
        DetectedManager::Pm2 { name, home } => {
            set_string(database_table, "manager", "pm2");
            set_string(database_table, "unit", name);
            set_string(database_table, "pm2_home", home.display());
        }
        DetectedManager::Other { program } => {
            return Err(format!(
                "the database (PID {}) is managed by `{program}`, which `adopt` does not support. Write \
                 the configuration manually with database.manager = \"command\"; \
                 `aegis-updates config example` prints a template",
                database.pid
            ));
        }
        DetectedManager::Builtin | DetectedManager::Unmanaged => {
            let launch = &database.launch;
            // "own" selects the daemon's built-in supervisor.
            set_string(database_table, "manager", "own");
            let argument_values = launch.arguments.iter().cloned().map(Value::String);
            database_table.insert(
                "arguments".to_owned(),
                Value::Array(argument_values.collect()),
            );
            set_string(database_table, "working_dir", launch.working_dir.display());
            let owner = launch.owner.as_ref().map(|owner| owner.user);
            if let Some(user) = owner.filter(|user| *user != 0) {
                set_string(
                    database_table,
                    "user",
                    user_name(user).unwrap_or(user.to_string()),
                );
            }
            // Write each variable as `NAME="value"`, escaped as in a double-quoted shell string.
            let lines = launch.database_variables().map(|(name, value)| {
                let value = value.replace('\\', "\\\\").replace('"', "\\\"");
                let value = value.replace('`', "\\`").replace('$', "\\$");
                format!("{name}=\"{value}\"\n")
            });
            let lines: String = lines.collect();
            if !lines.is_empty() {
                let path = files::parent(config).join("database.env");
                set_string(database_table, "environment_file", path.display());
                return Ok(Some((path, lines)));
            }
        }
    }
    Ok(None)
}

impl GeneratedConfig {
    /// Writes the files, readable only by their owner because the arguments can also contain
    /// secrets. Blocking.
    pub fn write(&self, config: &Path) -> Result<(), files::Error> {
        let directory = files::parent(config);
        std::fs::create_dir_all(directory)
            .map_err(io_context("create the directory", directory))?;
        if let Some((path, text)) = &self.environment {
            files::write_durably(path, text.as_bytes(), 0o600)?;
        }
        files::write_durably(config, self.config.as_bytes(), 0o600)
    }
}

impl RunningDatabase {
    /// Describes the process and its manager, as lines to show the user.
    fn describe(&self) -> Vec<String> {
        let manager = match &self.manager {
            DetectedManager::Systemd { unit } => format!("It is managed by systemd ({unit}), which will continue to manage it."),
            DetectedManager::Pm2 { name, .. } => format!("It is managed by PM2 ({name}), which will continue to manage it."),
            DetectedManager::Builtin => "It is managed by the built-in supervisor.".to_owned(),
            DetectedManager::Other { program } => format!("It is managed by `{program}`."),
            DetectedManager::Unmanaged => {
                "It has no process manager. Once the daemon is running, it will restart the database after a crash."
                    .to_owned()
            }
        };
        let (program, port) = (self.binary.display(), self.port);
        vec![
            format!("Found {program} (PID {}) on port {port}.", self.pid),
            manager,
        ]
    }
}

/// Finds the database that listens on `port`. Without a port, finds it by its binary's name, and
/// then by the default port.
fn find_database(port: Option<u16>) -> Result<RunningDatabase, String> {
    let proc_error = |error: std::io::Error| format!("failed to read /proc: {error}");
    let pid = match port {
        Some(port) => proc::listening(port).map_err(proc_error)?.pid,
        None => {
            let is_database_binary = |pid: &u32| {
                let path = proc::executable_path(*pid);
                path.is_some_and(|path| path.file_name().is_some_and(|name| name == BINARY_NAME))
            };
            let found: Vec<u32> = proc::processes()
                .map_err(proc_error)?
                .into_iter()
                .filter(is_database_binary)
                .collect();
            match found.as_slice() {
                [] => proc::listening(DEFAULT_PORT).map_err(proc_error)?.pid,
                [only_pid] => Some(*only_pid),
                several => {
                    return Err(format!(
                        "found {} database processes (PIDs {several:?}); select one with --port",
                        several.len()
                    ));
                }
            }
        }
    };
    let not_found = || match port {
        Some(port) => {
            format!(
                "found no process listening on port {port}; if it belongs to another user, run as root"
            )
        }
        None => format!(
            "found no {BINARY_NAME} process, and no process visible to this user listens on port {DEFAULT_PORT}; \
             specify the database's port with --port"
        ),
    };
    let pid = pid.ok_or_else(not_found)?;
    let launch = Launch::from_pid(pid).ok_or_else(not_found)?;
    let port_argument =
        argument(&launch.arguments, &["--port", "-p"]).and_then(|port| port.parse().ok());
    let port = port.or(port_argument).unwrap_or(DEFAULT_PORT);
    let host = argument(&launch.arguments, &["--host", "-H"]);
    let is_wildcard = |host: &str| host == "0.0.0.0" || host == "::";
    let is_remote = |host: &String| !crate::config::check::host_is_local(host);
    Ok(RunningDatabase {
        pid,
        binary: proc::executable_path(pid).ok_or_else(not_found)?,
        port,
        is_exposed: host
            .as_ref()
            .is_some_and(|host| is_remote(host) || is_wildcard(host)),
        host: host.filter(|host| is_remote(host) && !is_wildcard(host)),
        launch,
        manager: detect_manager(pid),
    })
}

/// Whether the database was started with `flag`.
fn has_flag(launch: &Launch, flag: &str) -> bool {
    launch.arguments.iter().any(|word| word == flag)
}

/// Sets `key` to `value` as a TOML string.
fn set_string(table: &mut Table, key: &str, value: impl std::fmt::Display) {
    table.insert(key.to_owned(), Value::String(value.to_string()));
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().split('.').next()?.to_owned())
}

/// Converts `text` to a valid node name: at most 63 lowercase letters, digits and hyphens.
fn node_name(text: &str) -> String {
    let text = text.to_ascii_lowercase();
    let sanitized = text.chars().map(|char| match char {
        'a'..='z' | '0'..='9' => char,
        _ => '-',
    });
    sanitized
        .collect::<String>()
        .trim_matches('-')
        .chars()
        .take(63)
        .collect()
}

fn user_name(user: u32) -> Option<String> {
    let output = std::process::Command::new("id")
        .args(["-nu", "--", &user.to_string()])
        .output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Returns the local address that routes to the database's peers, or else to the internet. Peers
/// come first, because database hosts often have no default route. Connecting a UDP socket sends no
/// packet.
fn outbound_address(launch: &Launch) -> Option<IpAddr> {
    let peers = argument(&launch.arguments, &["--peers"]).unwrap_or_default();
    // The fallback is in TEST-NET-1, which is reserved and never assigned to a host.
    let mut destinations = peers.split(',').chain(["192.0.2.1:9"]);
    destinations.find_map(|destination| {
        let destination = destination.trim().to_socket_addrs().ok()?.next()?;
        let wildcard = if destination.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        };
        let socket = UdpSocket::bind(wildcard).ok()?;
        socket.connect(destination).ok()?;
        let ip = socket.local_addr().ok()?.ip();
        (!ip.is_loopback()).then_some(ip)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_parses_all_flag_forms() {
        let words = |text: &str| {
            text.split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        let port = |text: &str| argument(&words(text), &["--port", "-p"]);
        assert_eq!(port("--port 1 -v").as_deref(), Some("1"));
        assert_eq!(port("-v --port=2").as_deref(), Some("2"));
        assert_eq!(port("-p 3").as_deref(), Some("3"));
        assert_eq!(port("--ports 3"), None);
        assert_eq!(node_name("DB_1.Example"), "db-1-example");
    }
}
