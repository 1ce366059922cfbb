//! Implements `adopt`, which finds the databases that are running on this host and generates a
//! configuration for each.
//!
//! It does not start or stop anything. `discovery` inspects the processes, `profile` recognizes
//! etcd and Valkey, `naming` names the nodes, `shared_binary` handles nodes that run the same file,
//! and `credentials` stores the database login. `selection` and `claims` decide which processes to
//! trust, `other_hosts` finds the remote peers, and `ports` assigns the daemons' ports.

mod claims;
pub(crate) mod credentials;
mod discovery;
mod http;
mod manual_steps;
mod naming;
mod node;
mod other_hosts;
mod ports;
mod profile;
mod selection;
mod shared_binary;

use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_database::aegis::{AEGIS_PORT_FLAGS, CommandLine, Credentials};
use aegis_updates_host_managers::{
    DetectedManager, check_no_rival_unit, find_save_risk, path_outside_service,
};
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{Install, Launch, files, proc, route_source};
use anyhow::{anyhow, bail};
use toml::{Table, Value};

use self::discovery::{RunningDatabase, VersionLink, find_databases};
use self::naming::Installed;
pub use self::naming::{installed_configs, installed_paths};
pub use self::node::DetectedNode;
pub use self::other_hosts::{OtherHost, describe_split, find_daemons};
use self::ports::{LISTENERS, Ports};
pub use self::shared_binary::write_binary_paths;
use super::systemd_unit::instance_name;
use crate::config::check::host_is_local;
use crate::config::{Config, load};

/// The arguments of `adopt`.
pub struct AdoptOptions {
    pub port: Option<u16>,
    pub name: Option<String>,
    pub config: PathBuf,
    /// Whether the caller goes on to form a cluster, which allows a shared binary.
    pub set_up: bool,
    /// Whether that cluster is on another host.
    pub join: bool,
}

/// The generated configuration, before it is written.
pub struct GeneratedConfig {
    /// The file to write it to.
    pub path: PathBuf,
    /// Whether that file exists and describes the same database. It may have been edited.
    pub is_adopted: bool,
    pub node: DetectedNode,
    /// How an update treats the link through which the database was started. Part of `summary`.
    pub install_note: Option<String>,
    /// A description of what was detected, as lines to show the user.
    pub summary: Vec<String>,
    pub config: String,
    /// The path and contents of the file with the database's variables: the built-in supervisor's
    /// environment file, or the evaluation of PM2's ecosystem file.
    pub environment: Option<(PathBuf, String)>,
    /// The login in the database's environment. It has not been tested.
    pub environment_login: Option<Credentials>,
}

/// What `adopt` found on this host.
#[non_exhaustive]
pub struct Adoption {
    pub configs: Vec<GeneratedConfig>,
    /// The ports of the databases that `--set-up` does not include.
    pub left_out: Vec<u16>,
    /// The warnings about unsafe stops on this host. Empty without `--set-up`.
    pub warnings: Vec<String>,
    /// The hosts of the databases' remote peers. Empty without `--set-up`.
    pub other_hosts: Vec<OtherHost>,
}

/// The addresses of a new daemon.
struct Network {
    port_offset: u16,
    /// Whether other hosts need to reach the daemon.
    is_exposed: bool,
    /// Whether the database's peers know it by the host's address.
    is_advertised: bool,
}

/// Detects the databases and generates their configurations. Blocking.
pub fn adopt(options: &AdoptOptions) -> anyhow::Result<Adoption> {
    let installed = installed_configs();
    let (databases, left_out) = match options.set_up {
        true => selection::select(options.port, &installed)?,
        false => (find_databases(options.port)?, Vec::new()),
    };
    databases.iter().try_for_each(check_supported)?;
    check_own_names(&databases, &installed)?;
    let mut other_hosts = Vec::new();
    if options.set_up {
        for database in &databases {
            check_can_set_up(database, options.join)?;
        }
        other_hosts = other_hosts::find(&databases)?;
        shared_binary::check_not_private(&databases, &installed)?;
    }
    // A cluster of one host stays on loopback, unless a database or a member is bound to its address.
    let is_bound = |it: &RunningDatabase| it.is_exposed && it.host.is_some();
    let is_exposed = !options.set_up
        || options.join
        || !other_hosts.is_empty()
        || databases.iter().any(is_bound)
        || installed
            .iter()
            .any(|(_, it)| !it.listen.members.ip().is_loopback());
    let is_advertised = is_exposed
        || databases.iter().any(|it| {
            let peers = CommandLine::of(&it.launch).peers;
            peers.iter().any(|peer| !host_is_local(peer))
        });
    let mut ports = Ports::of(&installed);
    let names = naming::assign(&databases, options, &installed)?;
    let mut warnings = Vec::new();
    let configs = databases.iter().zip(names).map(|(database, (name, path))| {
        let existing = load::load(&path, []).ok().filter(|config| {
            describes(config, database)
                && (options.name.is_none() || config.node.name.as_str() == name)
        });
        let moves_to = match existing.as_ref().map(|config| &config.database) {
            Some(existing) if existing.shared_path.is_some() => Some(existing.install_path.clone())
                .filter(|path| !database.runs(path) && !proc::executes(database.pid, path)),
            _ => shared_binary::own_path(
                database,
                &name,
                options.set_up,
                existing.as_ref(),
                &installed,
            )?,
        };
        let detected = DetectedNode {
            name,
            pid: database.pid,
            port: database.port,
            user: database.user_name(),
            binary: database.binary.clone(),
            manager: database.manager.clone(),
            data_dir: database.data_dir(),
            is_aegis: database.profile.is_none(),
            moves_to,
        };
        let save_risk = find_save_risk(database.pid, detected.moves_to.is_some());
        let port_offset = match instance_name(&path).filter(|_| existing.is_none()) {
            Some(_) if options.set_up => ports.reserve(0),
            Some(_) => ports.reserve(position(database)),
            None => 0,
        };
        let network = Network {
            port_offset,
            is_exposed,
            is_advertised,
        };
        let mut config = generate(database, detected, path, existing.is_some(), &network)?;
        match save_risk {
            Some(risk) if options.set_up => warnings.push(format!("{}: {risk}.", config.node.name)),
            Some(risk) => config.summary.push(format!("warning: {risk}.")),
            None => {}
        }
        Ok(config)
    });
    let configs = configs.collect::<anyhow::Result<_>>()?;
    Ok(Adoption {
        configs,
        left_out,
        warnings,
        other_hosts,
    })
}

/// Fails unless `--set-up` can tell which hosts the database's cluster has, and they can reach it.
fn check_can_set_up(database: &RunningDatabase, joins: bool) -> anyhow::Result<()> {
    let port = database.port;
    if database.profile.is_some() {
        bail!(
            "`--set-up` supports only Aegis, because it cannot find the peers of the database on port {port}. \
             Nothing was changed. Run `aegis-updates adopt` on each host, which prints the next steps"
        );
    }
    let has_remote_peers = !other_hosts::remote_peers(&database.launch.arguments).is_empty();
    if (joins || has_remote_peers) && !database.is_exposed {
        bail!(
            "the database on port {port} listens only on loopback, so the daemons of other hosts could not check it. \
             Nothing was changed. Start it with a --host that they can reach"
        );
    }
    Ok(())
}

/// Returns whether the configuration has the database's port and binary.
fn describes(config: &Config, database: &RunningDatabase) -> bool {
    let mut paths = config
        .database
        .shared_path
        .iter()
        .chain([&config.database.install_path]);
    super::host::port(config) == Some(database.port) && paths.any(|path| database.runs(path))
}

/// Fails unless a working configuration can be generated for the database.
fn check_supported(database: &RunningDatabase) -> anyhow::Result<()> {
    let (binary, port) = (database.binary.display(), database.port);
    claims::check(database).map_err(|why| {
        anyhow!("cannot adopt the process on port {port}: {why}. Nothing was changed. To select another database, add --port")
    })?;
    if let Some(mode) = database
        .profile
        .as_ref()
        .and_then(|_| unsupported_mode(database.pid))
    {
        bail!(
            "Valkey on port {port} runs in {mode} mode, which aegis-updates does not support. Nothing was changed"
        );
    }
    if let Some(obstacle) = database.manager.adoption_obstacle(port) {
        bail!("{obstacle}");
    }
    if let Some(unit) = database.manager.restart_group()
        && let Some(other) = (find_databases(None).unwrap_or_default().into_iter())
            .find(|it| it.manager == database.manager && it.port != port && it.pid != database.pid)
    {
        bail!(
            "{unit} runs the databases on ports {port} and {}, so they cannot be restarted one at a time. Nothing was \
             changed. Give each its own unit",
            other.port
        );
    }
    if let Some(problem) = check_no_rival_unit(database.pid, port, &AEGIS_PORT_FLAGS) {
        bail!("{problem}. Nothing was changed");
    }
    match &database.profile {
        None if !database.is_aegis() => bail!(
            "`adopt` does not know the database {binary} on port {port}; it recognizes Aegis, etcd and Valkey. \
             Write the configuration manually; `aegis-updates config example` prints a template"
        ),
        Some(profile) if profile.hides_launch && !database.manager.supports_process_title() => {
            bail!(
                "Valkey on port {port} has overwritten its arguments with a process title, so the daemon could not \
             restart it. Add `set-proc-title no` to its configuration file, restart it and run `adopt` again"
            )
        }
        _ => Ok(()),
    }
}

/// Fails if a database shares its service's name, because a restart by that name would include the
/// other process. An adopted database keeps its name if a new one can be renamed instead.
fn check_own_names(databases: &[RunningDatabase], installed: &Installed) -> anyhow::Result<()> {
    let is_adopted =
        |it: &RunningDatabase| installed.iter().any(|(_, config)| describes(config, it));
    let renamings = databases
        .iter()
        .filter_map(|it| Some((it, manual_steps::renaming(it)?)));
    let Some((database, steps)) = renamings.min_by_key(|(it, _)| is_adopted(it)) else {
        return Ok(());
    };
    bail!(
        "{} names several processes, so they cannot be restarted one at a time. Nothing was changed.\n\n\
         Follow this step as root, which restarts one database under a new name, and then repeat this command. \
         If you have an ecosystem file, give that database an entry of its own with the new name.{}\n\n{steps}",
        database.manager.service_name().unwrap_or_default(),
        manual_steps::warning(database)
    )
}

/// Reads Valkey's mode from its process title or arguments. `doctor` asks the server instead.
fn unsupported_mode(pid: u32) -> Option<&'static str> {
    let line = proc::command_line(pid)?.join(" ");
    line.split(' ').find_map(|word| match word {
        "[sentinel]" | "--sentinel" => Some("Sentinel"),
        "[cluster]" => Some("cluster"),
        _ => None,
    })
}

/// Generates the configuration of a node, to be written to `path`.
fn generate(
    database: &RunningDatabase,
    detected: DetectedNode,
    path: PathBuf,
    is_adopted: bool,
    network: &Network,
) -> anyhow::Result<GeneratedConfig> {
    let mut summary = database.describe();
    let node_id = CommandLine::of(&database.launch).node_id;
    let tls_certificate = database.tls_certificate();
    let scheme = match &database.profile {
        Some(profile) => profile.scheme.as_str(),
        None if tls_certificate.is_some() => "https",
        None => "http",
    };
    let url = |host: &str| format!("{scheme}://{host}:{}", database.port);

    let mut node = Table::new();
    set_string(&mut node, "name", &detected.name);
    // The node joins as observe-only, so updates cannot act on it until an operator runs `node
    // arm`.
    node.insert("joins_watched".to_owned(), Value::Boolean(true));
    let (mut listen, mut database_table) = (Table::new(), Table::new());
    // One of several daemons on this host needs its own directories and ports.
    let instance = instance_name(&path);
    let port_offset = network.port_offset;
    if let Some(instance) = &instance {
        set_string(
            &mut node,
            "data_dir",
            format!("/var/lib/aegis-updates-{instance}"),
        );
        let socket = format!("/run/aegis-updates-{instance}/control.sock");
        set_string(&mut node, "control_socket", socket);
        set_string(
            &mut database_table,
            "log",
            format!("/var/log/aegis-updates-{instance}/database.log"),
        );
        for (key, port) in LISTENERS {
            set_string(
                &mut listen,
                key,
                format!("127.0.0.1:{}", port + port_offset),
            );
        }
    }
    let host = database.host.as_deref().unwrap_or("127.0.0.1");
    set_string(&mut database_table, "address", url(host));
    // If other hosts can reach the database, they also need a reachable address for this daemon.
    let listen_ip = database
        .host
        .as_ref()
        .and_then(|host| host.trim_matches(['[', ']']).parse().ok());
    if let Some(ip) = listen_ip
        .or_else(|| outbound_address(&database.launch))
        .filter(|_| database.is_exposed && network.is_advertised)
    {
        // `members` is for other daemons, and the other two are for the load balancer's health
        // checks.
        for (key, port) in LISTENERS
            .into_iter()
            .filter(|(key, _)| network.is_exposed && *key != "api")
        {
            set_string(&mut listen, key, SocketAddr::new(ip, port + port_offset));
        }
        if database.host.is_none() {
            set_string(
                &mut database_table,
                "address_advertised",
                url(&url_host(ip)),
            );
        }
    }
    if let Some(node_id) = node_id.filter(|id| *id != detected.name) {
        set_string(&mut database_table, "node_id", node_id);
    }
    if let Some(certificate) = tls_certificate {
        let source = path_outside_service(database.pid, certificate);
        set_string(&mut database_table, "ca_file", source.display());
    }
    let install_note =
        configure_install(&mut database_table, database, detected.moves_to.as_deref());
    summary.extend(install_note.clone());
    let data_dir = database.data_dir();
    if let Some(profile) = &database.profile {
        summary.extend(profile.notes.iter().copied().map(str::to_owned));
        set_string(&mut database_table, "adapter", "http");
        database_table.insert(
            "http".to_owned(),
            profile.choose_probes(&url(host), &mut summary)?,
        );
        // Probe commands run as this user, under any process manager.
        set_string(&mut database_table, "user", &detected.user);
    } else if data_dir.is_none() {
        summary.push("warning: it has no --data-dir, so any restart loses all its data. A plan that includes it needs `--accept-loss`.".to_owned());
    }
    // With the built-in supervisor, the data directory is already in the configured arguments.
    if let Some(data_dir) = data_dir.filter(|_| database.manager.is_service()) {
        set_string(&mut database_table, "data_dir", data_dir.display());
    }
    let environment = match database
        .manager
        .adopt(&database.launch, &database.binary, &path)
    {
        Some(service) => {
            for (key, value) in service.keys {
                set_string(&mut database_table, key, value);
            }
            summary.extend(service.note.filter(|_| !is_adopted));
            service.baseline
        }
        None => configure_supervisor(&mut database_table, database, &path)?,
    };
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
        path,
        is_adopted,
        node: detected,
        install_note,
        summary,
        config: toml::to_string(&document)?,
        environment,
        environment_login: Credentials::from_environment(&database.launch.environment),
    })
}

/// Returns the database's position among those on this host.
fn position(database: &RunningDatabase) -> usize {
    let all = find_databases(None).unwrap_or_default();
    all.iter()
        .filter(|other| other.port < database.port)
        .count()
}

/// Sets the path that an update replaces. Returns a note for the user if a link is involved.
fn configure_install(
    database_table: &mut Table,
    database: &RunningDatabase,
    moves_to: Option<&Path>,
) -> Option<String> {
    if let Some(own_copy) = moves_to {
        set_string(database_table, "install_path", own_copy.display());
        set_string(database_table, "shared_path", database.binary.display());
        set_string(
            database_table,
            "working_dir",
            database.launch.working_dir.display(),
        );
        return None;
    }
    let Some(VersionLink { link, program }) = database.version_link() else {
        set_string(database_table, "install_path", database.binary.display());
        return None;
    };
    // Releases are stored beside the link, where another user could swap them for links to any file.
    let directory = files::parent(&link).metadata().ok();
    if directory.is_none_or(|directory| directory.uid() != rustix::process::geteuid().as_raw()) {
        set_string(database_table, "install_path", database.binary.display());
        return Some(format!(
            "warning: it was started through the link {}, but another user owns that directory. An update will \
             overwrite {} instead of moving the link.",
            link.display(),
            database.binary.display()
        ));
    }
    set_string(database_table, "install_path", program.display());
    let has_other_files = Install::new(program, Some(link.clone())).has_other_files();
    let link = link.display();
    Some(if has_other_files {
        format!(
            "{link} links to a directory with several files, and `adopt` cannot tell how you publish releases. If they \
             are archives of that directory, add release_link = \"{link}\" under [database]. Otherwise an update \
             replaces the binary inside the directory."
        )
    } else {
        set_string(database_table, "release_link", &link);
        format!(
            "It was started through the link {link}. An update moves that link and keeps the old file."
        )
    })
}

/// Adds everything that the built-in supervisor needs to start the database the same way to the
/// `[database]` table. Returns the environment file, if one is needed.
fn configure_supervisor(
    database_table: &mut Table,
    database: &RunningDatabase,
    config: &Path,
) -> anyhow::Result<Option<(PathBuf, String)>> {
    if let DetectedManager::Other { program } = &database.manager {
        bail!("`adopt` does not support `{program}`");
    }
    let launch = &database.launch;
    // "own" selects the daemon's built-in supervisor.
    set_string(database_table, "manager", "own");
    let argument_values = launch.arguments.iter().cloned().map(Value::String);
    database_table.insert(
        "arguments".to_owned(),
        Value::Array(argument_values.collect()),
    );
    set_string(database_table, "working_dir", launch.working_dir.display());
    if database.user() != 0 {
        set_string(database_table, "user", database.user_name());
    }
    // Write each variable as `NAME="value"`, escaped as in a double-quoted shell string.
    let lines = launch.database_variables().map(|(name, value)| {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"");
        let value = value.replace('`', "\\`").replace('$', "\\$");
        format!("{name}=\"{value}\"\n")
    });
    let lines: String = lines.collect();
    if !lines.is_empty() {
        let name = instance_name(config).unwrap_or_else(|| "database".to_owned());
        let path = files::parent(config).join(format!("{name}.env"));
        set_string(database_table, "environment_file", path.display());
        return Ok(Some((path, lines)));
    }
    Ok(None)
}

impl GeneratedConfig {
    /// Returns the configuration that the node has, or will have once it is written. Blocking.
    pub fn load(&self) -> Result<Config, load::Error> {
        match self.is_adopted {
            true => load::load(&self.path, []),
            false => load::parse(&self.config, &self.path.to_string_lossy(), []),
        }
    }

    /// Writes the files, readable only by their owner because the arguments can also contain
    /// secrets. Blocking.
    pub fn write(&self) -> Result<(), files::Error> {
        let config = &self.path;
        let directory = files::parent(config);
        std::fs::create_dir_all(directory)
            .map_err(io_context("create the directory", directory))?;
        if let Some((path, text)) = &self.environment {
            files::write_durably(path, text.as_bytes(), 0o600)?;
        }
        files::write_durably(config, self.config.as_bytes(), 0o600)
    }
}

/// Sets `key` to `value` as a TOML string.
fn set_string(table: &mut Table, key: &str, value: impl std::fmt::Display) {
    table.insert(key.to_owned(), Value::String(value.to_string()));
}

/// Returns the local address that routes to the database's peers, or else to the internet. Peers
/// come first, because database hosts often have no default route.
fn outbound_address(launch: &Launch) -> Option<IpAddr> {
    let arguments = CommandLine::of(launch);
    let resolved = arguments.peers.iter().map(|it| it.to_socket_addrs());
    let peers = resolved.flat_map(|it| it.into_iter().flatten());
    let accepts_ipv6 = arguments.host.is_some_and(|it| it.is_ipv6());
    let mut sources = in_route_order(peers.collect(), accepts_ipv6)
        .into_iter()
        .filter_map(route_source);
    sources.find(|ip| !ip.is_loopback())
}

/// Adds the internet to the peers, and puts last what a database on `0.0.0.0` cannot be reached by.
fn in_route_order(mut peers: Vec<SocketAddr>, accepts_ipv6: bool) -> Vec<SocketAddr> {
    // This is in TEST-NET-1, which is reserved and never assigned to a host.
    peers.push(SocketAddr::from(([192, 0, 2, 1], 9)));
    peers.sort_by_key(|it| it.is_ipv6() && !accepts_ipv6);
    peers
}

/// Formats an address as the host of a URL.
fn url_host(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_address_has_a_family_that_the_database_accepts() {
        let peers = ["[2001:db8::2]:9090", "198.51.100.2:9090"].map(|it| it.parse().unwrap());
        let first = |accepts_ipv6| url_host(in_route_order(peers.to_vec(), accepts_ipv6)[0].ip());
        assert_eq!(first(false), "198.51.100.2");
        assert_eq!(first(true), "[2001:db8::2]");
    }

    #[test]
    fn argument_parses_all_flag_forms() {
        let words = |text: &str| {
            text.split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        };
        let port = |text: &str| CommandLine::parse(&words(text)).port;
        assert_eq!(port("--port 1 -v").as_deref(), Some("1"));
        assert_eq!(port("-v --port=2").as_deref(), Some("2"));
        assert_eq!(port("-p 3").as_deref(), Some("3"));
        assert_eq!(port("--ports 3"), None);
    }
}
