//! Implements `adopt`, which finds the database that is running on this host and generates a
//! configuration that matches it.
//!
//! It does not start or stop anything. It writes only the configuration file and, if needed, an
//! environment file for variables that may be secret.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::{Path, PathBuf};

use aegis_updates_host::files;
use aegis_updates_host::files::at;
use aegis_updates_host::process::keeper::{Keeper, keeper_of};
use aegis_updates_host::process::launch::Launch;
use aegis_updates_host::process::proc;
use toml::{Table, Value};

use crate::config::database::argument;

/// The name of the database's binary, and its default port.
const PROGRAM: &str = "aegis-server";
const PORT: u16 = 9090;

/// The arguments of `adopt`.
pub struct Wanted {
    pub port: Option<u16>,
    pub name: Option<String>,
    pub config: PathBuf,
}

/// The generated configuration, before it is written.
pub struct Adopted {
    /// A description of what was detected, as lines to show the user.
    pub found: Vec<String>,
    pub config: String,
    /// The path and contents of the environment file, if the database needs variables to restart.
    pub environment: Option<(PathBuf, String)>,
}

/// A running database process, as detected through `/proc`.
struct Database {
    pid: u32,
    program: PathBuf,
    port: u16,
    /// The address that it listens on. `None` if it listens on all addresses or on loopback.
    host: Option<String>,
    /// Whether other hosts can reach it.
    is_open: bool,
    launch: Launch,
    keeper: Keeper,
}

/// Detects the database and generates its configuration. Blocking.
pub fn adopt(wanted: &Wanted) -> Result<Adopted, String> {
    let database = find(wanted.port)?;
    let said = |names: &[&str]| argument(&database.launch.arguments, names);
    let node_id = said(&["--node-id"]);
    let name = wanted.name.clone().or_else(|| node_id.clone());
    let name = name.unwrap_or_else(|| host_name().unwrap_or_else(|| "node-1".to_owned()));
    let name = node_name(&name);
    let tls = said(&["--tls-cert"]).filter(|_| has(&database.launch, "--tls"));
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = |host: &str| format!("{scheme}://{host}:{}", database.port);

    let mut node = Table::new();
    put(&mut node, "name", name.clone());
    node.insert("joins_watched".to_owned(), Value::Boolean(true));
    let (mut listen, mut told) = (Table::new(), Table::new());
    let host = database.host.as_deref().unwrap_or("127.0.0.1");
    put(&mut told, "address", url(host));
    // If other hosts can reach the database, they also need a reachable address for this daemon.
    let same = database.host.as_ref().and_then(|host| host.parse().ok());
    if let Some(ip) = same
        .or_else(|| own_address(&database.launch))
        .filter(|_| database.is_open)
    {
        // The load balancer uses `probes` and `agent_check`.
        for (key, port) in [("members", 7461), ("probes", 7462), ("agent_check", 7463)] {
            put(&mut listen, key, SocketAddr::new(ip, port));
        }
        if database.host.is_none() {
            put(&mut told, "address_advertised", url(&ip.to_string()));
        }
    }
    if let Some(node_id) = node_id.filter(|id| *id != name) {
        put(&mut told, "node_id", node_id);
    }
    if let Some(certificate) = tls {
        put(&mut told, "ca_file", certificate);
    }
    put(&mut told, "install_path", database.program.display());
    let data_dir = said(&["--data-dir", "-d"]).map(PathBuf::from);
    // With the built-in supervisor, the data directory is already in the configured arguments.
    let has_other = matches!(database.keeper, Keeper::Systemd { .. } | Keeper::Pm2 { .. });
    if let Some(data_dir) = data_dir.filter(|_| has_other) {
        put(
            &mut told,
            "data_dir",
            database.launch.working_dir.join(data_dir).display(),
        );
    }
    let environment = keeping(&mut told, &database, &wanted.config)?;
    let mut all = Table::new();
    for (key, table) in [("node", node), ("listen", listen), ("database", told)] {
        if !table.is_empty() {
            all.insert(key.to_owned(), Value::Table(table));
        }
    }
    Ok(Adopted {
        found: database.describe(),
        config: toml::to_string(&all).map_err(|error| error.to_string())?,
        environment,
    })
}

/// Adds the process manager's settings to the `[database]` table. For the built-in supervisor,
/// these include everything needed to start the database the same way. Returns the environment
/// file, if one is needed.
fn keeping(
    told: &mut Table,
    database: &Database,
    config: &Path,
) -> Result<Option<(PathBuf, String)>, String> {
    match &database.keeper {
        Keeper::Systemd { unit } => {
            put(told, "manager", "systemd");
            put(told, "unit", unit);
        }
        Keeper::Pm2 { name, home } => {
            put(told, "manager", "pm2");
            put(told, "unit", name);
            put(told, "pm2_home", home.display());
        }
        Keeper::Other { program } => {
            return Err(format!(
                "the database (PID {}) is managed by `{program}`, which `adopt` does not support. Write \
                 the configuration manually with database.manager = \"command\"; \
                 `aegis-updates config example` prints a template",
                database.pid
            ));
        }
        Keeper::Own | Keeper::Nobody => {
            let launch = &database.launch;
            put(told, "manager", "own");
            let words = launch.arguments.iter().cloned().map(Value::String);
            told.insert("arguments".to_owned(), Value::Array(words.collect()));
            put(told, "working_dir", launch.working_dir.display());
            let owner = launch.owner.as_ref().map(|owner| owner.user);
            if let Some(user) = owner.filter(|user| *user != 0) {
                put(told, "user", user_name(user).unwrap_or(user.to_string()));
            }
            let lines = launch.own_variables().map(|(name, value)| {
                let value = value.replace('\\', "\\\\").replace('"', "\\\"");
                let value = value.replace('`', "\\`").replace('$', "\\$");
                format!("{name}=\"{value}\"\n")
            });
            let lines: String = lines.collect();
            if !lines.is_empty() {
                let path = files::parent(config).join("database.env");
                put(told, "environment_file", path.display());
                return Ok(Some((path, lines)));
            }
        }
    }
    Ok(None)
}

impl Adopted {
    /// Writes the files, readable only by their owner because the arguments can also contain
    /// secrets. Blocking.
    pub fn write(&self, config: &Path) -> Result<(), files::Error> {
        let directory = files::parent(config);
        std::fs::create_dir_all(directory).map_err(at("create the directory", directory))?;
        if let Some((path, text)) = &self.environment {
            files::write_durably(path, text.as_bytes(), 0o600)?;
        }
        files::write_durably(config, self.config.as_bytes(), 0o600)
    }
}

impl Database {
    fn describe(&self) -> Vec<String> {
        let keeper = match &self.keeper {
            Keeper::Systemd { unit } => format!("It is managed by systemd ({unit}), which will continue to manage it."),
            Keeper::Pm2 { name, .. } => format!("It is managed by PM2 ({name}), which will continue to manage it."),
            Keeper::Own => "It is managed by the built-in supervisor.".to_owned(),
            Keeper::Other { program } => format!("It is managed by `{program}`."),
            Keeper::Nobody => {
                "It has no process manager. Once the daemon is running, it will restart the database after a crash."
                    .to_owned()
            }
        };
        let (program, port) = (self.program.display(), self.port);
        vec![
            format!("Found {program} (PID {}) on port {port}.", self.pid),
            keeper,
        ]
    }
}

fn find(port: Option<u16>) -> Result<Database, String> {
    let failed = |error: std::io::Error| format!("failed to read /proc: {error}");
    let pid = match port {
        Some(port) => proc::listening(port).map_err(failed)?.pid,
        None => {
            let named = |pid: &u32| {
                let path = proc::executable_path(*pid);
                path.is_some_and(|path| path.file_name().is_some_and(|name| name == PROGRAM))
            };
            let found: Vec<u32> = proc::processes()
                .map_err(failed)?
                .into_iter()
                .filter(named)
                .collect();
            match found.as_slice() {
                [] => proc::listening(PORT).map_err(failed)?.pid,
                [only] => Some(*only),
                several => {
                    return Err(format!(
                        "found {} database processes (PIDs {several:?}); select one with --port",
                        several.len()
                    ));
                }
            }
        }
    };
    let nobody = || match port {
        Some(port) => {
            format!(
                "found no process listening on port {port}; if it belongs to another user, run as root"
            )
        }
        None => format!(
            "found no {PROGRAM} process, and no process visible to this user listens on port {PORT}; \
             specify the database's port with --port"
        ),
    };
    let pid = pid.ok_or_else(nobody)?;
    let launch = Launch::of(pid).ok_or_else(nobody)?;
    let given = argument(&launch.arguments, &["--port", "-p"]).and_then(|port| port.parse().ok());
    let port = port.or(given).unwrap_or(PORT);
    let host = argument(&launch.arguments, &["--host", "-H"]);
    let is_everywhere = |host: &str| host == "0.0.0.0" || host == "::";
    let is_apart = |host: &String| !crate::config::check::host_is_local(host);
    Ok(Database {
        pid,
        program: proc::executable_path(pid).ok_or_else(nobody)?,
        port,
        is_open: host
            .as_ref()
            .is_some_and(|host| is_apart(host) || is_everywhere(host)),
        host: host.filter(|host| is_apart(host) && !is_everywhere(host)),
        launch,
        keeper: keeper_of(pid),
    })
}

/// Whether the database was started with `flag`.
fn has(launch: &Launch, flag: &str) -> bool {
    launch.arguments.iter().any(|word| word == flag)
}

fn put(table: &mut Table, key: &str, value: impl std::fmt::Display) {
    table.insert(key.to_owned(), Value::String(value.to_string()));
}

fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().split('.').next()?.to_owned())
}

/// Converts `text` to a valid node name, which consists of lowercase letters, digits and hyphens.
fn node_name(text: &str) -> String {
    let text = text.to_ascii_lowercase();
    let plain = text.chars().map(|char| match char {
        'a'..='z' | '0'..='9' => char,
        _ => '-',
    });
    plain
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
fn own_address(launch: &Launch) -> Option<IpAddr> {
    let peers = argument(&launch.arguments, &["--peers"]).unwrap_or_default();
    // The fallback is in TEST-NET-1, which is reserved and never assigned to a host.
    let mut others = peers.split(',').chain(["192.0.2.1:9"]);
    others.find_map(|other| {
        let other = other.trim().to_socket_addrs().ok()?.next()?;
        let any = if other.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        };
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(other).ok()?;
        let ip = socket.local_addr().ok()?.ip();
        (!ip.is_loopback()).then_some(ip)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_read_however_they_are_written() {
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
