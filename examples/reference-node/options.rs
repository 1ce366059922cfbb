//! The command-line options and environment variables of the reference node, the stand-in database
//! for tests. Flags that the real `aegis-server` also has use the same names.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::peers::HeartbeatTiming;

/// A small key-value database with the Aegis API, for tests and the demo.
///
/// The version and fault come from a trailer that `mint` appends to a copy of this binary. Faults:
/// none, crash-at-start, hang-at-start, exit-after=MS, unhealthy-after=MS, wrong-version=VERSION,
/// ignore-term, keep-port=MS, slow-stop=MS, never-healthy, garbage-health, flapping=MS,
/// lying-health, slow-health=MS, changes-format, loses-documents, compresses-documents,
/// data-routes-fail.
/// POST /fault {"fault": "…"} changes the fault of a running node.
///
/// Environment: REFERENCE_FAULT (overrides the trailer), REFERENCE_JOIN_MS (default 2000),
/// REFERENCE_HEARTBEAT_MS (default 5000), REFERENCE_USERNAME and REFERENCE_PASSWORD (login is
/// required if both are set).
#[derive(Parser)]
#[command(
    name = "reference-node",
    args_conflicts_with_subcommands = true,
    verbatim_doc_comment
)]
pub struct Options {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub serve: Serve,
}

#[derive(Subcommand)]
pub enum Command {
    /// Create a release: a copy of this binary with the given version and fault.
    Mint(Mint),
    /// Keep the listening socket passed as standard input open after the parent exits.
    #[command(hide = true)]
    HoldPort { ms: u64 },
}

#[derive(Args)]
pub struct Serve {
    /// Address to listen on.
    #[arg(short = 'H', long, default_value = "127.0.0.1")]
    pub host: String,
    /// Port to listen on. With 0, the kernel chooses a port, which is logged.
    #[arg(short, long, default_value_t = 9090)]
    pub port: u16,
    /// Data directory.
    #[arg(short, long, default_value = "reference-data")]
    pub data_dir: PathBuf,
    /// Unique id of this node.
    #[arg(long, default_value = "node-0")]
    pub node_id: String,
    /// Display name.
    #[arg(long)]
    pub node_name: Option<String>,
    /// Nodes to join: host:port,host:port
    #[arg(long, value_delimiter = ',')]
    pub peers: Vec<String>,
}

#[derive(Args)]
pub struct Mint {
    /// The version that the release reports.
    #[arg(long)]
    pub version: String,
    #[arg(long, default_value = "none")]
    pub fault: String,
    /// Arbitrary text that gives otherwise identical releases different digests.
    #[arg(long, default_value = "")]
    pub salt: String,
    /// Apply the fault only on this node ID (repeatable).
    #[arg(long)]
    pub only_node: Vec<String>,
    /// Apply the fault only from a node's Nth start onward.
    #[arg(long, default_value_t = 0)]
    pub from_start: u64,
    /// Pad the file to at least this size.
    #[arg(long, default_value_t = 0)]
    pub megabytes: u64,
    /// The file to write.
    #[arg(long)]
    pub out: PathBuf,
}

/// Settings from the `REFERENCE_*` environment variables.
pub struct Environment {
    pub fault: Option<String>,
    pub timing: HeartbeatTiming,
    /// The username and password, if login is required.
    pub user: Option<(String, String)>,
}

impl Environment {
    pub fn read() -> Result<Self, String> {
        let text = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let ms = |name: &str, default: u64| match text(name) {
            None => Ok(Duration::from_millis(default)),
            Some(text) => match text.parse() {
                Ok(ms) if ms > 0 => Ok(Duration::from_millis(ms)),
                _ => Err(format!(
                    "{name} must be a positive number of milliseconds, got `{text}`"
                )),
            },
        };
        Ok(Self {
            fault: text("REFERENCE_FAULT"),
            timing: HeartbeatTiming {
                join_after: ms("REFERENCE_JOIN_MS", 2_000)?,
                heartbeat_interval: ms("REFERENCE_HEARTBEAT_MS", 5_000)?,
            },
            user: text("REFERENCE_USERNAME").zip(text("REFERENCE_PASSWORD")),
        })
    }
}
