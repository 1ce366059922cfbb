//! Builds the `nft` commands for the listener's firewall rules. The `Mode` selects the rules:
//!
//! | Mode | New connections of peers | Clients |
//! |---|---|---|
//! | `Off` (the listener starts or exits) | Reach the database | Reach the database |
//! | `Aside` (the host tries a database start without rules) | Reach the database | Reach the database |
//! | `Standby` | Are diverted only while the database's port is closed | Reach the database |
//! | `Diverting` | Are diverted | Reach the database |
//! | `Closing` | Are diverted | Cannot open a connection |
//! | `Fenced` | Are diverted | Cannot send any packet |
//!
//! A client that is shut out is either refused with a TCP reset, or made to *wait*: the rules drop its
//! SYN, and the client's kernel sends it again later. A waiting client has sent no request yet, so it can
//! time out safely. Waiting happens before any handshake, so it also works with TLS.
//!
//! The rules divert with `tproxy`, which hands a connection to the listener without changing its packets.
//! The host's own firewall therefore still sees the database's port. Only the SYN is diverted, so an open
//! connection stays with the process that accepted it, however the rules change.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use aegis_updates_host_database::fence_source;
use aegis_updates_node::data::fence::Mode;

use super::{ListenerSettings, OWN_MARK};

/// The greatest depth in the cgroup hierarchy at which `admission` can match a control group.
const GROUP_LEVELS: u32 = 12;
/// Matches the first packet of a connection.
const SYN: &str = "tcp flags & (syn | ack) == syn";

/// One listener's nftables table.
pub(super) struct Table {
    pub name: String,
    pub settings: ListenerSettings,
    /// The listener's sockets, to which the peers are diverted. There is one for each address family.
    targets: Vec<SocketAddr>,
}

impl Table {
    pub(super) fn new(settings: ListenerSettings, targets: Vec<SocketAddr>) -> Self {
        let port = settings.database.port();
        let pid = std::process::id();
        Self {
            name: format!("inet aegis_updates_{port}_{pid}"),
            settings,
            targets,
        }
    }

    /// Returns the commands that create the table, its empty chains `prerouting` and `input`, and the
    /// chain `refuse`, which sends a TCP reset.
    ///
    /// The `prerouting` chain also sees connections from this host, on the loopback interface. At
    /// priority 0, it runs after any NAT that translates another address to the database's. `flags owner`
    /// makes the kernel remove the table when the `nft` process exits.
    pub(super) fn create(&self) -> Vec<String> {
        let name = &self.name;
        let chain =
            |hook| format!("add chain {name} {hook} {{ type filter hook {hook} priority 0; }}");
        vec![
            format!("add table {name} {{ flags owner; }}"),
            chain("prerouting"),
            chain("input"),
            format!("add chain {name} refuse"),
            format!("add rule {name} refuse meta l4proto tcp reject with tcp reset"),
        ]
    }

    /// Returns the expression that matches packets to the database.
    fn destination(&self) -> String {
        let ListenerSettings { database, bind, .. } = self.settings;
        let port = database.port();
        if bind.is_unspecified() {
            format!("tcp dport {port} fib daddr type local")
        } else {
            format!("{} daddr {bind} tcp dport {port}", family(bind))
        }
    }

    /// Returns the commands that add the rules of `mode`. The daemon and the listener must always reach
    /// the database, so a chain with rules first accepts their packets. It recognizes the daemon by its
    /// special source address (`fence_source`), and the listener by the packet mark `OWN_MARK`.
    pub(super) fn rules(&self, mode: Mode, clients_wait: bool) -> Vec<String> {
        let destination = self.destination();
        let family = family(self.settings.database.ip());
        let source = fence_source(self.settings.database.ip());
        let mut commands = Vec::new();
        for (chain, rules) in [
            ("prerouting", self.diversion(mode)),
            ("input", self.refusal(mode, clients_wait)),
        ] {
            let add = format!("add rule {} {chain}", self.name);
            if !rules.is_empty() {
                commands.push(format!("{add} iif lo {family} saddr {source} accept"));
                commands.push(format!("{add} iif lo meta mark {OWN_MARK} accept"));
            }
            for rule in rules {
                commands.push(format!("{add} {destination} {rule}"));
            }
        }
        commands
    }

    /// Returns the commands that exempt the processes of a control group, so that a systemd unit's stop command
    /// can reach the database. Their packets get `OWN_MARK`, and the counter `admitted` shows if there were any.
    pub(super) fn admission(&self, group: &str) -> Vec<String> {
        // `nft` resolves the path under /sys/fs/cgroup. A system with both cgroup versions has
        // version 2 in the subdirectory `unified`.
        let is_hybrid = Path::new("/sys/fs/cgroup/unified").exists();
        let path = format!("{}{group}", if is_hybrid { "unified" } else { "." });
        let name = &self.name;
        let destination = self.destination();
        let mut commands = vec![
            format!("add chain {name} output {{ type filter hook output priority 0; }}"),
            format!("add counter {name} admitted"),
        ];
        // A rule must state the group's depth in the hierarchy. In a container, that depends on the
        // kernel's version, so there is a rule for each depth.
        commands.extend((1..=GROUP_LEVELS).map(|level| {
            format!(
                "add rule {name} output {destination} socket cgroupv2 level {level} \"{path}\" \
                 counter name admitted meta mark set {OWN_MARK}"
            )
        }));
        commands
    }

    /// Returns the rules that hand the peers' new connections to the listener.
    fn diversion(&self, mode: Mode) -> Vec<String> {
        if matches!(mode, Mode::Off | Mode::Aside) || self.targets.is_empty() {
            return Vec::new();
        }
        let mut rules = Vec::new();
        if mode == Mode::Standby {
            // The database's socket is not *transparent* (able to accept `tproxy` connections). If a
            // non-transparent socket listens on the port, the database is up, so divert nothing.
            rules.push(format!("{SYN} socket transparent 0 accept"));
        }
        for target in &self.targets {
            let peers = self.settings.peers.iter();
            let same_family = peers.filter(|peer| peer.is_ipv4() == target.is_ipv4());
            let peers = Vec::from_iter(same_family.map(IpAddr::to_string)).join(", ");
            let family = family(target.ip());
            rules.push(format!(
                "{SYN} {family} saddr {{ {peers} }} tproxy {family} to {target} accept"
            ));
        }
        rules
    }

    /// Returns the rules that shut clients out: only new connections in `Closing`, and every packet
    /// in `Fenced`.
    fn refusal(&self, mode: Mode, clients_wait: bool) -> Vec<String> {
        let refuse = match mode {
            Mode::Off | Mode::Aside | Mode::Standby | Mode::Diverting => return Vec::new(),
            Mode::Closing => format!("{SYN} goto refuse"),
            Mode::Fenced => "goto refuse".to_owned(),
        };
        let mut rules = Vec::new();
        if !self.targets.is_empty() {
            // Let the diverted connections through. Only the listener has a transparent socket.
            rules.push("socket transparent 1 accept".to_owned());
        }
        if clients_wait {
            // A load balancer is refused at once, because a wait would delay its health checks.
            for &address in &self.settings.balancers {
                let family = family(address);
                rules.push(format!("{SYN} {family} saddr {address} goto refuse"));
            }
            rules.push(format!("{SYN} drop"));
        }
        rules.push(refuse);
        rules
    }
}

const fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}
