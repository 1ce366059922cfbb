//! Installs and changes the listener's firewall rules, which divert the database's peers to the listener and
//! shut clients out. `Table` builds the `nft` commands for a `Mode`, and `Rules` runs them.
//!
//! The table has the `owner` flag and belongs to an `nft` child process that reads commands from a
//! pipe. If the listener is killed, the pipe closes, `nft` exits and the kernel deletes the table.
//! A stale rule can therefore never make the database unreachable.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_database::FENCE_SOURCE_V6;
use aegis_updates_host_os::{run_ip, run_tool, tool_command};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_node::data::fence::Mode;
use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin};
use tokio::time::{Instant, timeout};

use super::ListenerSettings;
use super::table::Table;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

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
    let clients_wait = true;
    let commands = [table.create(), table.rules(Mode::Fenced, clients_wait)].concat();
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
        let may_wait = self.table.settings.clients_wait && !self.has_given_up;
        let is_waiting =
            mode.shuts_clients_out() && may_wait && since.elapsed() < CLIENT_WAIT.as_duration();
        if mode != self.mode || is_waiting != self.is_waiting {
            let flush = ["prerouting", "input"]
                .map(|chain| format!("flush chain {} {chain}", self.table.name));
            let rules = self.table.rules(mode, is_waiting);
            self.commit([flush.to_vec(), rules].concat()).await?;
            self.mode = mode;
            self.is_waiting = is_waiting;
        }
        Ok(())
    }

    /// Exempts the processes of a control group from the rules, so that the stop command of a systemd
    /// unit can reach the database. nftables matches only a control group that already exists, so a unit's
    /// start command cannot be exempted.
    pub(crate) async fn admit(&mut self, group: &str) -> Result<()> {
        ensure!(!group.contains(['"', '\n']), "invalid control group");
        self.commit(self.table.admission(group)).await.map(drop)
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
        // The output has the form `packets 3 bytes 180`.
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
            let mut output = String::new();
            let mut error = None;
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
