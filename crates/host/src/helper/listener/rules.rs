//! The nftables rules of the listener, the helper process that stands in for the database during a
//! restart. The rules divert the connections of the database's peers to the listener, which stores their
//! replicated writes, and they shut clients out. `Table` builds the rules for a `Mode`, and `Rules`
//! installs them:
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
//!
//! The table has the `owner` flag and belongs to an `nft` child process that reads commands from a
//! pipe. If the listener is killed, the pipe closes, `nft` exits and the kernel deletes the table.
//! A stale rule can therefore never make the database unreachable.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_database::{FENCE_SOURCE_V6, fence_source};
use aegis_updates_host_os::{run_ip, run_tool, tool_command};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_node::data::fence::Mode;
use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin};
use tokio::time::{Instant, timeout};

use super::{ListenerSettings, OWN_MARK};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// The greatest depth in the cgroup hierarchy at which `admit` can match a control group.
const GROUP_LEVELS: u32 = 12;
/// Matches the first packet of a connection.
const SYN: &str = "tcp flags & (syn | ack) == syn";

/// An installed table. Dropping it removes the table.
pub(crate) struct Rules {
    table: Table,
    mode: Mode,
    /// When clients were first shut out, or `None` while they are let in.
    shut_since: Option<Instant>,
    /// The installed rules make clients wait, instead of refusing them.
    is_waiting: bool,
    /// The daemon has reported that the restart makes no progress, so clients are refused instead of
    /// waiting.
    pub has_given_up: bool,
    /// The input of `nft`.
    commands: ChildStdin,
    output: Lines<BufReader<pipe::Receiver>>,
}

/// Builds the `nft` commands for one listener's table.
struct Table {
    name: String,
    settings: ListenerSettings,
    /// The listener's sockets, one per address family.
    targets: Vec<SocketAddr>,
}

/// Asks the kernel whether it would accept the rules, without installing them. Ports 1 and 2 are
/// placeholders for the database's port and the listener's.
pub(crate) async fn probe() -> Result<(), DataError> {
    let address = IpAddr::from(Ipv4Addr::LOCALHOST);
    let settings = ListenerSettings {
        database: (address, 1).into(),
        // The rules for a wildcard address need the most kernel modules, so check those.
        bind: Ipv4Addr::UNSPECIFIED.into(),
        peers: [address].into(),
        refuses_clients: true,
        clients_wait: true,
        balancers: [address].into(),
    };
    let table = Table::new(settings, vec![(address, 2).into()]);
    let commands = [table.create(), table.rules(Mode::Fenced, true)].concat();
    run_tool(tool_command("nft").arg("--check").arg(commands.join("; "))).await
}

/// Adds the address `FENCE_SOURCE_V6` to the loopback interface. The daemon must reach the database while
/// clients are shut out. For an IPv6 database it connects from this address, which the rules exempt.
///
/// The address is marked as deprecated, so that the kernel avoids it as the source of other connections.
/// It stays until a reboot, because open connections and this host's other nodes use it.
pub(crate) async fn add_ipv6_source() -> Result<(), DataError> {
    let arguments = format!("address replace {FENCE_SOURCE_V6}/128 dev lo nodad preferred_lft 0");
    run_ip(&arguments).await
}

impl Rules {
    /// Creates the table in mode `Off`. `targets` are the listener's sockets. Also returns the `nft`
    /// process, whose exit removes the table.
    pub(crate) async fn install(
        settings: &ListenerSettings,
        targets: Vec<SocketAddr>,
    ) -> Result<(Self, Child)> {
        let spawn = || {
            let (writer, reader) = pipe::pipe()?;
            let writer = writer.into_blocking_fd()?;
            let mut command = tool_command("nft");
            // `nft` would write a history file to the home directory, so give it none.
            command.arg("--interactive").env("HOME", "/nonexistent");
            command
                .stdin(Stdio::piped())
                .stdout(writer.try_clone()?)
                .stderr(writer);
            io::Result::Ok((command.spawn()?, reader))
        };
        let (mut nft, reader) = spawn().context("cannot run nft")?;
        let mut rules = Self {
            table: Table::new(settings.clone(), targets),
            mode: Mode::Off,
            shut_since: None,
            is_waiting: false,
            has_given_up: false,
            commands: nft.stdin.take().context("nft has no input")?,
            output: BufReader::new(reader).lines(),
        };
        rules.commit(rules.table.create()).await?;
        Ok((rules, nft))
    }

    pub(crate) const fn mode(&self) -> Mode {
        self.mode
    }

    pub(crate) const fn makes_clients_wait(&self) -> bool {
        self.is_waiting
    }

    /// Atomically replaces the rules with those of `mode`, and returns once they are in effect.
    ///
    /// Clients wait for at most `CLIENT_WAIT`. A call after that time, even with the same mode, switches
    /// to rules that refuse them.
    pub(crate) async fn set(&mut self, mode: Mode) -> Result<()> {
        let since = self.shut_since.unwrap_or_else(Instant::now);
        self.shut_since = mode.shuts_clients_out().then_some(since);
        let is_waiting = mode.shuts_clients_out()
            && self.table.settings.clients_wait
            && !self.has_given_up
            && since.elapsed() < CLIENT_WAIT.as_duration();
        if (mode, is_waiting) != (self.mode, self.is_waiting) {
            let flush = ["prerouting", "input"]
                .map(|chain| format!("flush chain {} {chain}", self.table.name));
            let rules = self.table.rules(mode, is_waiting);
            self.commit([flush.to_vec(), rules].concat()).await?;
            (self.mode, self.is_waiting) = (mode, is_waiting);
        }
        Ok(())
    }

    /// Exempts the processes of a control group from the rules, so that the stop command of a systemd
    /// unit can reach the database. Their packets get `OWN_MARK`, the packet mark that exempts the
    /// listener's own connections. nftables matches only a control group that already exists, so a unit's
    /// start command cannot be exempted.
    pub(crate) async fn admit(&mut self, group: &str) -> Result<()> {
        ensure!(!group.contains(['"', '\n']), "invalid control group");
        // `nft` resolves the path under /sys/fs/cgroup. A system with both cgroup versions has
        // version 2 in the subdirectory `unified`.
        let is_hybrid = Path::new("/sys/fs/cgroup/unified").exists();
        let path = format!("{}{group}", if is_hybrid { "unified" } else { "." });
        let (name, destination) = (&self.table.name, self.table.destination());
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
        self.commit(commands).await.map(drop)
    }

    /// Undoes `admit`. Returns the total number of packets that all calls of `admit` have let through,
    /// which shows the caller whether a stop command has contacted the database.
    pub(crate) async fn end_admission(&mut self) -> Result<u64> {
        let name = self.table.name.clone();
        self.commit(vec![format!("flush chain {name} output")])
            .await?;
        let output = self
            .commit(vec![format!("list counter {name} admitted")])
            .await?;
        let count = output
            .split_whitespace()
            .skip_while(|it| *it != "packets")
            .nth(1);
        count
            .and_then(|it| it.parse().ok())
            .context("nft has not listed its counter")
    }

    /// Runs one transaction, and returns its output. `nft` usually prints nothing, so a `describe`
    /// command follows, whose known output marks the end.
    async fn commit(&mut self, commands: Vec<String>) -> Result<String> {
        let exchange = async {
            let input = commands.join("; ") + "\ndescribe meta mark\n";
            self.commands.write_all(input.as_bytes()).await?;
            let (mut output, mut error) = (String::new(), None);
            while let Some(line) = self.output.next_line().await? {
                if line.contains("datatype mark") {
                    return error.map_or(Ok(output), Err);
                } else if line.contains("Error") {
                    error.get_or_insert(io::Error::other(line));
                } else {
                    output.extend([&line, "\n"]);
                }
            }
            Err(error.unwrap_or_else(|| io::Error::other("it has exited")))
        };
        let result = timeout(COMMAND_TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.context("nft failed")
    }
}

impl Table {
    fn new(settings: ListenerSettings, targets: Vec<SocketAddr>) -> Self {
        let (port, pid) = (settings.database.port(), std::process::id());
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
    /// priority 0, it runs after any NAT that translates another address to the database's.
    fn create(&self) -> Vec<String> {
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
        match bind.is_unspecified() {
            true => format!("tcp dport {port} fib daddr type local"),
            false => format!("{} daddr {bind} tcp dport {port}", family(bind)),
        }
    }

    /// Returns the commands that add the rules of `mode`. The daemon and the listener must always reach
    /// the database, so a chain with rules first accepts their packets. It recognizes the daemon by its
    /// special source address (`fence_source`), and the listener by the packet mark `OWN_MARK`.
    fn rules(&self, mode: Mode, clients_wait: bool) -> Vec<String> {
        let (database, destination) = (self.settings.database, self.destination());
        let (family, source) = (family(database.ip()), fence_source(database.ip()));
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
        rules.extend(self.targets.iter().map(|target| {
            let peers = self.settings.peers.iter();
            let peers = peers.filter(|peer| peer.is_ipv4() == target.is_ipv4());
            let peers: Vec<_> = peers.map(IpAddr::to_string).collect();
            let (family, peers) = (family(target.ip()), peers.join(", "));
            format!("{SYN} {family} saddr {{ {peers} }} tproxy {family} to {target} accept")
        }));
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
        // Let the diverted connections through. They belong to a transparent socket, which only the
        // listener has.
        let diverted = (!self.targets.is_empty()).then(|| "socket transparent 1 accept".to_owned());
        let mut rules = Vec::from_iter(diverted);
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
