//! The nftables rules that divert the peers' connections to the listener and refuse clients.
//!
//! `tproxy` hands a connection over without changing its packets, so a firewall sees the database's
//! own port. Only the SYN needs the rule. An open connection therefore stays with the process that
//! accepted it, however the rules change.
//!
//! The table has the `owner` flag and belongs to an `nft` child process that reads commands from a
//! pipe. If the listener is killed, the pipe closes, `nft` exits and the kernel deletes the table.
//! A stale rule can therefore never make the database unreachable.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin};
use tokio::time::timeout;

use super::{OWN_MARK, Settings};
use crate::adapter::{FENCE_SOURCE_V6, fence_source};
use crate::helper::tools::{run_tool, tool_command};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
const SYN: &str = "tcp flags & (syn | ack) == syn";

/// Who reaches the database. Each mode is stricter than the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Off,
    /// Peers reach the listener only while the database's port is closed.
    Standby,
    /// Peers always reach the listener.
    Diverting,
    /// Clients cannot open a connection either.
    Closing,
    /// No packet of a client reaches the database.
    Fenced,
}

/// An installed table. Dropping it removes the table.
pub struct Rules {
    table: Table,
    mode: Mode,
    commands: ChildStdin,
    output: Lines<BufReader<pipe::Receiver>>,
}

struct Table {
    name: String,
    settings: Settings,
    /// The listener's sockets, one per address family.
    targets: Vec<SocketAddr>,
}

/// Asks the kernel whether it would accept the rules, without installing them. Ports 1 and 2 are
/// placeholders.
pub async fn probe() -> Result<(), String> {
    let address = IpAddr::from(Ipv4Addr::LOCALHOST);
    let settings = Settings {
        database: (address, 1).into(),
        bind: address,
        peers: [address].into(),
        refuses_clients: true,
    };
    let table = Table::new(settings, vec![(address, 2).into()]);
    let commands = [table.create(), table.rules(Mode::Fenced)].concat();
    run_tool(tool_command("nft").arg("--check").arg(commands.join("; "))).await
}

/// Adds the exempt IPv6 address. It is deprecated, so that the kernel avoids it as the source of other
/// connections. It stays until a reboot, because open connections and this host's other nodes use it.
pub async fn add_ipv6_source() -> Result<(), String> {
    let arguments = format!("address replace {FENCE_SOURCE_V6}/128 dev lo nodad preferred_lft 0");
    run_tool(tool_command("ip").args(arguments.split(' '))).await
}

impl Rules {
    /// Creates the table in mode `Off`. Also returns the process whose exit removes it.
    pub async fn install(
        settings: &Settings,
        targets: Vec<SocketAddr>,
    ) -> Result<(Self, Child), String> {
        let spawn = || {
            let (writer, reader) = pipe::pipe()?;
            let writer = writer.into_blocking_fd()?;
            let mut command = tool_command("nft");
            // `nft` writes a history file to the home directory.
            command.arg("--interactive").env("HOME", "/nonexistent");
            command
                .stdin(Stdio::piped())
                .stdout(writer.try_clone()?)
                .stderr(writer);
            io::Result::Ok((command.spawn()?, reader))
        };
        let (mut nft, reader) = spawn().map_err(|error| format!("cannot run nft: {error}"))?;
        let mut rules = Self {
            table: Table::new(settings.clone(), targets),
            mode: Mode::Off,
            commands: nft.stdin.take().ok_or("nft has no input")?,
            output: BufReader::new(reader).lines(),
        };
        rules.commit(rules.table.create()).await?;
        Ok((rules, nft))
    }

    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Replaces the rules atomically, and returns once the new ones are in effect.
    pub async fn set(&mut self, mode: Mode) -> Result<(), String> {
        if mode != self.mode {
            let flush = ["prerouting", "input"]
                .map(|chain| format!("flush chain {} {chain}", self.table.name));
            self.commit([flush.to_vec(), self.table.rules(mode)].concat())
                .await?;
            self.mode = mode;
        }
        Ok(())
    }

    /// Runs one transaction. `nft` prints nothing on success, so a `describe` marks the end.
    async fn commit(&mut self, commands: Vec<String>) -> Result<(), String> {
        let exchange = async {
            let input = commands.join("; ") + "\ndescribe meta mark\n";
            self.commands.write_all(input.as_bytes()).await?;
            let mut error = None;
            while let Some(line) = self.output.next_line().await? {
                if line.contains("datatype mark") {
                    return error.map_or(Ok(()), Err);
                } else if line.contains("Error") {
                    error.get_or_insert(io::Error::other(line));
                }
            }
            Err(error.unwrap_or_else(|| io::Error::other("it has exited")))
        };
        let result = timeout(COMMAND_TIMEOUT, exchange).await;
        let result = result.unwrap_or_else(|elapsed| Err(elapsed.into()));
        result.map_err(|error| format!("nft failed: {error}"))
    }
}

impl Table {
    fn new(settings: Settings, targets: Vec<SocketAddr>) -> Self {
        let (port, pid) = (settings.database.port(), std::process::id());
        Self {
            name: format!("inet aegis_updates_{port}_{pid}"),
            settings,
            targets,
        }
    }

    /// Connections from this host also pass `prerouting`, on the loopback interface. Priority 0
    /// follows any NAT that translates another address to the database's.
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

    fn rules(&self, mode: Mode) -> Vec<String> {
        let Settings { database, bind, .. } = self.settings;
        let destination = match bind.is_unspecified() {
            true => format!("tcp dport {} fib daddr type local", database.port()),
            false => format!(
                "{} daddr {bind} tcp dport {}",
                family(bind),
                database.port()
            ),
        };
        let (family, source) = (family(database.ip()), fence_source(database.ip()));
        let mut commands = Vec::new();
        for (chain, rules) in [
            ("prerouting", self.diversion(mode)),
            ("input", self.refusal(mode)),
        ] {
            let add = format!("add rule {} {chain}", self.name);
            if !rules.is_empty() {
                commands.push(format!("{add} iif lo {family} saddr {source} accept"));
                commands.push(format!("{add} iif lo meta mark {OWN_MARK} accept"));
            }
            commands.extend(
                rules
                    .iter()
                    .map(|rule| format!("{add} {destination} {rule}")),
            );
        }
        commands
    }

    fn diversion(&self, mode: Mode) -> Vec<String> {
        if mode == Mode::Off || self.targets.is_empty() {
            return Vec::new();
        }
        let while_open =
            (mode == Mode::Standby).then(|| format!("{SYN} socket transparent 0 accept"));
        let divert = |target: &SocketAddr| {
            let peers = self
                .settings
                .peers
                .iter()
                .filter(|peer| peer.is_ipv4() == target.is_ipv4());
            let peers: Vec<_> = peers.map(IpAddr::to_string).collect();
            let (family, peers) = (family(target.ip()), peers.join(", "));
            format!("{SYN} {family} saddr {{ {peers} }} tproxy {family} to {target} accept")
        };
        while_open
            .into_iter()
            .chain(self.targets.iter().map(divert))
            .collect()
    }

    fn refusal(&self, mode: Mode) -> Vec<String> {
        let refuse = match mode {
            Mode::Off | Mode::Standby | Mode::Diverting => return Vec::new(),
            Mode::Closing => format!("{SYN} goto refuse"),
            Mode::Fenced => "goto refuse".to_owned(),
        };
        // Only the listener's sockets are transparent.
        let diverted = (!self.targets.is_empty()).then(|| "socket transparent 1 accept".to_owned());
        diverted.into_iter().chain([refuse]).collect()
    }
}

const fn family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}
