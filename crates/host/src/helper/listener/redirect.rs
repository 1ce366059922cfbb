//! The nftables rules that redirect the peers' connections to the listener, which stores their
//! replicated writes, and that refuse every other client of the database.
//!
//! The table has the `owner` flag and belongs to an `nft` child process that reads commands from a
//! pipe. If the listener is killed, the pipe closes, `nft` exits and the kernel deletes the table.
//! A stale rule can therefore never make the database unreachable.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin};
use tokio::time::{Instant, sleep};

use super::Settings;
use super::upstream::BYPASS_MARK;
use crate::adapter::FENCE_SOURCE;
use crate::helper::tools::{describe_failure, run_tool, tool_command};

/// The netfilter hooks for connections from other hosts and from this host.
const CHAINS: [&str; 2] = ["prerouting", "output"];
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);

/// An installed redirect, and the `nft` process that owns its table.
pub struct Redirect {
    table: String,
    nft: Child,
    commands: ChildStdin,
}

/// Asks the kernel whether it would accept the rule, without installing it. Ports 1 and 2 are
/// placeholders.
pub async fn probe() -> Result<(), String> {
    let settings = Settings {
        database: (Ipv4Addr::LOCALHOST, 1).into(),
        bind: Ipv4Addr::LOCALHOST.into(),
        peers: [Ipv4Addr::LOCALHOST.into()].into(),
        refuses_clients: true,
    };
    run_tool(
        tool_command("nft")
            .arg("--check")
            .arg(ruleset("aegis_updates_probe", &settings, 2)),
    )
    .await
}

impl Redirect {
    /// Redirects the peers' connections to the listener's `port`, and waits until the rule is
    /// active.
    pub async fn install(settings: &Settings, port: u16) -> Result<Self, String> {
        let table = format!("aegis_updates_{}_{port}", settings.database.port());
        let mut command = tool_command("nft");
        // `nft` writes a history file to the home directory.
        command.arg("--interactive").env("HOME", "/nonexistent");
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let nft_error = |error| format!("cannot run nft: {error}");
        let mut nft = command.spawn().map_err(nft_error)?;
        let mut commands = nft.stdin.take().ok_or("nft has no input")?;
        let line = ruleset(&table, settings, port) + "\n";
        commands
            .write_all(line.as_bytes())
            .await
            .map_err(nft_error)?;
        let deadline = Instant::now() + INSTALL_TIMEOUT;
        // One line is one transaction, so the table appears together with its rules.
        while run_tool(tool_command("nft").args(["list", "table", "inet", &table]))
            .await
            .is_err()
        {
            if Instant::now() >= deadline {
                drop(commands);
                return Err(describe_failure(
                    "nft",
                    &nft.wait_with_output().await.map_err(nft_error)?,
                ));
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(Self {
            table,
            nft,
            commands,
        })
    }

    /// Completes if `nft` exits, which removes the rules.
    pub async fn lost(&mut self) {
        let _ = self.nft.wait().await;
    }

    /// Deletes the redirects and the refusal, but keeps the chains and connection tracking, which
    /// established connections still need. Returns once the rules are gone, because until then a
    /// peer's write can still arrive at the listener. Returns `false` if that takes too long.
    pub(crate) async fn stop_redirecting(&mut self) -> bool {
        let flush = |chain: &str| format!("flush chain inet {} {chain}", self.table);
        let line = [flush("input"), CHAINS.map(flush).join("; ")].join("; ") + "\n";
        // If `nft` has exited, the table is gone already.
        let _ = self.commands.write_all(line.as_bytes()).await;
        let deadline = Instant::now() + INSTALL_TIMEOUT;
        while self.has_rules().await {
            if Instant::now() >= deadline {
                return false;
            }
            sleep(Duration::from_millis(10)).await;
        }
        true
    }

    async fn has_rules(&self) -> bool {
        let mut list = tool_command("nft");
        let output = list.args(["list", "table", "inet", &self.table]).output();
        output
            .await
            .ok()
            .is_none_or(|it| String::from_utf8_lossy(&it.stdout).contains("dport"))
    }

    /// Deletes the table, by closing the input of `nft` so that it exits.
    pub async fn remove(mut self) {
        drop(self.commands);
        let _ = self.nft.wait().await;
    }
}

/// Returns the `nft` commands that create the table and its rules.
///
/// The redirects match only SYN packets. Connection tracking may start with this table, and would then
/// treat an established connection as new. Redirecting its remaining packets would break it.
fn ruleset(table: &str, settings: &Settings, port: u16) -> String {
    let mut commands = vec![format!("add table inet {table} {{ flags owner; }}")];
    let Settings {
        database,
        bind,
        peers,
        refuses_clients,
    } = settings;
    // The kernel tracks connections only while some rule needs it, so this one outlives the
    // redirects. Otherwise the response to a redirected write would never reach the peer, which
    // would send the write again. The chain has no hook, so no packet passes through it.
    if !peers.is_empty() {
        commands.extend([
            format!("add chain inet {table} tracking"),
            format!("add rule inet {table} tracking ct state established accept"),
        ]);
    }
    commands.push(format!(
        "add chain inet {table} input {{ type filter hook input priority 0; }}"
    ));
    // This rule matches every packet, so it also ends the connections that are open. A redirected
    // connection has the listener's port by the time that it gets here.
    if *refuses_clients {
        let (port, chain) = (database.port(), format!("inet {table} input"));
        let destination = match bind.is_unspecified() {
            true => format!("tcp dport {port}"),
            false => format!("ip daddr {bind} tcp dport {port}"),
        };
        commands.extend([
            format!("add rule {chain} iif lo ip saddr {FENCE_SOURCE} accept"),
            format!(
                "add rule {chain} meta mark != {BYPASS_MARK} {destination} reject with tcp reset"
            ),
        ]);
    }
    for chain in CHAINS {
        commands.push(format!(
            "add chain inet {table} {chain} {{ type nat hook {chain} priority -100; }}"
        ));
        for (family, is_ipv4) in [("ip", true), ("ip6", false)] {
            let sources = peers.iter().filter(|peer| peer.is_ipv4() == is_ipv4);
            let sources: Vec<_> = sources.map(IpAddr::to_string).collect();
            // The IPv6 wildcard accepts both families.
            let is_served = bind.is_ipv4() == is_ipv4 || bind.is_ipv6() && bind.is_unspecified();
            if sources.is_empty() || !is_served {
                continue;
            }
            let destination = if bind.is_unspecified() {
                "fib daddr type local".to_owned()
            } else {
                format!("{family} daddr {bind}")
            };
            // Redirect new connections from the peers to the database's port to the listener's
            // port. The listener's own connections carry `BYPASS_MARK` and are exempt.
            commands.push(format!(
                "add rule inet {table} {chain} meta mark != {BYPASS_MARK} {family} saddr {{ {} }} {destination} \
                 tcp dport {} tcp flags & (syn | ack) == syn dnat {family} to {family} daddr : {port}",
                sources.join(", "),
                database.port(),
            ));
        }
    }
    commands.join("; ")
}
