//! Validates a parsed configuration. It reports every problem, not only the first.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use aegis_updates_host_database::aegis::Aegis;
use aegis_updates_model::base::address::{host_and_port, host_of};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::origins::Origins;

use super::Config;
use super::database::{Adapter, Database, Manager};

/// The quorum loss grace period must cover this many worst-case elections, so that an ordinary
/// leader change is not mistaken for a loss of quorum.
const GRACE_IN_WORST_ELECTIONS: u64 = 3;
/// A worst-case election takes a follower's lease plus a random timeout, each at most
/// `election_max`. The voting itself takes far less.
const WORST_ELECTION_IN_TIMEOUTS: u64 = 2;

/// A key, and why its value is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub key: &'static str,
    pub why: String,
}

/// Returns all problems in the configuration. It is valid if there are none.
pub fn check(config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    check_listeners(config, &mut problems);
    check_timing(config, &mut problems);
    database(config, &mut problems);
    check_inventory(&config.database, &mut problems);
    check_stop_hook(config, &mut problems);
    if let Some(proxy) = &config.origins.proxy
        && !is_http(proxy)
    {
        let why = "must have the form http://host:port";
        problems.push(Problem::new("origins.proxy", why));
    }
    if let Err(error) = Origins::parse(&config.cluster.url_allow) {
        problems.push(Problem::new(
            "cluster.url_allow",
            format!("`{}` cannot be used {}", error.url, error.reason),
        ));
    }
    let invalid_checks = config.checks.iter();
    let invalid_checks =
        invalid_checks.filter_map(|(name, check)| Some((name, check.config_error()?)));
    problems
        .extend(invalid_checks.map(|(name, why)| Problem::new("checks", format!("{name} {why}"))));
    if config.cluster.max_voters == 0 || config.cluster.max_voters.is_multiple_of(2) {
        problems.push(Problem::new(
            "cluster.max_voters",
            "must be odd, because an even number of voters tolerates no more failures than one voter fewer",
        ));
    }
    problems
}

fn check_listeners(config: &Config, problems: &mut Vec<Problem>) {
    let listen = &config.listen;
    if config
        .tls
        .iter()
        .flat_map(|tls| [&tls.certificate, &tls.key])
        .any(|path| path.as_os_str().is_empty())
    {
        problems.push(Problem::new(
            "tls",
            "set both `certificate` and `key`, or neither to use the cluster's CA",
        ));
    }
    let requires_loopback = config.tls.is_none() && !listen.insecure_plaintext;
    if requires_loopback && !listen.api.ip().is_loopback() {
        problems.push(Problem::new(
            "listen.api",
            format!(
                "{} is not a loopback address and [tls] is not set. Configure [tls], or set \
                 listen.insecure_plaintext to send tokens unencrypted",
                listen.api
            ),
        ));
    }
    let listeners: [(&'static str, SocketAddr); 4] = [
        ("listen.api", listen.api),
        ("listen.members", listen.members),
        ("listen.probes", listen.probes),
        ("listen.agent_check", listen.agent_check),
    ];
    // No two listeners may share an address, except with port 0, for which the kernel picks a free
    // port.
    for (index, (key, address)) in listeners.iter().enumerate() {
        let duplicate = listeners[..index]
            .iter()
            .find(|(_, other)| other == address);
        if let Some((other, _)) = duplicate.filter(|_| address.port() != 0) {
            problems.push(Problem::new(
                key,
                format!("{address} is already used by {other}"),
            ));
        }
    }
    let advertised = listen.members_advertised.is_some();
    if listen.members.ip().is_unspecified() && !advertised {
        problems.push(Problem::new(
            "listen.members_advertised",
            format!(
                "is required because listen.members is the wildcard address {}. Set it to the address that other hosts use",
                listen.members
            ),
        ));
    }
}

/// Checks the Raft timing, the quorum loss grace period and the request timeouts.
pub(super) fn check_timing(config: &Config, problems: &mut Vec<Problem>) {
    let (heartbeat, min, max) = config.raft.timing();
    if !(heartbeat.0 > 0 && heartbeat.0 * 2 <= min.0 && min < max) {
        problems.push(Problem::new(
            "raft",
            format!(
                "heartbeat is {heartbeat} and the election timeout is {min} to {max}, but election_min must be at \
                 least two heartbeats and less than election_max"
            ),
        ));
    }
    let min_grace = Millis(max.0 * WORST_ELECTION_IN_TIMEOUTS * GRACE_IN_WORST_ELECTIONS);
    if config.cluster.quorum_loss_grace < min_grace {
        problems.push(Problem::new(
            "cluster.quorum_loss_grace",
            format!(
                "{} is less than {min_grace}, three times the longest election. An ordinary leader change could \
                 trigger a rollback",
                config.cluster.quorum_loss_grace
            ),
        ));
    }
    for (key, value) in [
        ("timeouts.read", config.timeouts.read),
        ("timeouts.write", config.timeouts.write),
    ] {
        if value.0 < 100 {
            problems.push(Problem::new(
                key,
                format!("{value} is too short for a commit on a slow disk. Use at least 100ms"),
            ));
        }
    }
}

/// Checks the `[database]` table, and that the configured paths are absolute.
fn database(config: &Config, problems: &mut Vec<Problem>) {
    let database = &config.database;
    let address = url::Url::parse(&database.address).ok();
    let address = address.filter(|url| {
        let is_tcp = url.scheme() == "tcp" && database.adapter == Adapter::Http;
        (is_tcp || matches!(url.scheme(), "http" | "https"))
            && url.port_or_known_default().is_some()
    });
    let why = match address {
        None => "must have the form http://host:port, or tcp://host:port with the `http` adapter",
        Some(url) if !url.username().is_empty() || url.password().is_some() => {
            "must not contain a user name or password, because other members can read it. Use database.credentials_file"
        }
        Some(_) => "",
    };
    if !why.is_empty() {
        problems.push(Problem::new("database.address", why));
    }
    for (key, path) in [
        ("database.install_path", &database.install_path),
        ("node.data_dir", &config.node.data_dir),
        ("node.control_socket", &config.node.control_socket),
        ("database.log", &database.log),
    ]
    .into_iter()
    .chain(
        database
            .ecosystem_file
            .as_ref()
            .map(|it| ("database.ecosystem_file", it)),
    ) {
        if !path.is_absolute() {
            problems.push(Problem::new(
                key,
                format!("{} is not an absolute path", path.display()),
            ));
        }
    }
    check_release_link(database, problems);
    check_shared_path(database, problems);
    let needs_unit = matches!(database.manager, Some(Manager::Systemd | Manager::Pm2));
    if needs_unit && database.unit.is_none() {
        let why = "is required: set it to the systemd unit or PM2 process name of the database";
        problems.push(Problem::new("database.unit", why));
    }
    if database.manager == Some(Manager::Command) && database.commands.is_none() {
        let why =
            "is required with manager = \"command\": set `start = [\"…\"]` and `status = [\"…\"]`";
        problems.push(Problem::new("database.commands", why));
    }
    // A loopback database address is fine if the members also use loopback, because they are then
    // all on this machine.
    if host_is_local(database.told_address()) && !host_is_local(&config.listen.members_address()) {
        problems.push(Problem::new(
            "database.address_advertised",
            format!(
                "{} is a loopback address, so other hosts would probe their own database. Set the address that they use to reach this one",
                database.told_address()
            ),
        ));
    }
    match (database.adapter, &database.http) {
        (Adapter::Http, None) => problems.push(Problem::new(
            "database.http",
            "is required with the `http` adapter: set at least health.url",
        )),
        (Adapter::Aegis, Some(_)) => problems.push(Problem::new(
            "database.http",
            "applies only to the `http` adapter, but database.adapter is `aegis`",
        )),
        _ => {}
    }
}

fn check_inventory(database: &Database, problems: &mut Vec<Problem>) {
    let key = "database.inventory";
    if database.adapter == Adapter::Aegis {
        let invalid = Aegis::inventory_problems(&database.inventory);
        problems.extend(invalid.into_iter().map(|why| Problem::new(key, why)));
    } else if !database.inventory.is_empty() {
        let why = "applies only to the `aegis` adapter. Use database.http.inventory";
        problems.push(Problem::new(key, why));
    }
}

fn check_stop_hook(config: &Config, problems: &mut Vec<Problem>) {
    if config.hooks.stop.is_empty() {
        return;
    }
    if config.database.manager != Some(Manager::Command) {
        let why = "requires database.manager = \"command\". With another manager, set database.stop_signal";
        problems.push(Problem::new("hooks.stop", why));
    } else if config.database.stop_signal.is_some() {
        let why = "replaces database.stop_signal, so set only one of them";
        problems.push(Problem::new("hooks.stop", why));
    }
}

fn check_release_link(database: &Database, problems: &mut Vec<Problem>) {
    if let Some(link) = &database.release_link {
        if !database.install_path.starts_with(link) {
            let why = "must be database.install_path or one of its parent directories";
            problems.push(Problem::new("database.release_link", why));
        }
        if database.data().is_some_and(|data| data.starts_with(link)) {
            let why = "is inside database.release_link, so every release would start without the data. Move it outside";
            problems.push(Problem::new("database.data_dir", why));
        }
    }
}

fn check_shared_path(database: &Database, problems: &mut Vec<Problem>) {
    let Some(shared) = &database.shared_path else {
        return;
    };
    let why = if !shared.is_absolute() || *shared == database.install_path {
        "must be an absolute path other than database.install_path"
    } else if !matches!(database.manager, Some(Manager::Systemd | Manager::Pm2)) {
        "requires manager = \"systemd\" or \"pm2\""
    } else if database.release_link.is_some() {
        "cannot be combined with database.release_link"
    } else {
        return;
    };
    problems.push(Problem::new("database.shared_path", why));
}

fn is_http(address: &str) -> bool {
    url::Url::parse(address).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

/// Whether the host in `host:port` or a URL is a loopback or wildcard address, which other machines
/// cannot use.
pub fn host_is_local(address: &str) -> bool {
    let host = host_of(host_and_port(address));
    let ip_address: Option<IpAddr> = host.parse().ok();
    host == "localhost" || ip_address.is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

impl Problem {
    fn new(key: &'static str, why: impl Into<String>) -> Self {
        Self {
            key,
            why: why.into(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.why)
    }
}
