//! The flags that every command accepts. Their doc comments are the text of `--help`.

use std::path::PathBuf;

use aegis_updates_api::member::Consistency;
use aegis_updates_model::base::duration::Millis;
use clap::{Args, ValueEnum};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// Daemon to contact: https://HOST:PORT or unix:PATH. Repeat for failover [default: the local control socket]
    #[arg(
        long,
        global = true,
        value_name = "URL",
        env = "AEGIS_UPDATES_ENDPOINT",
        hide_env_values = true,
        value_delimiter = ','
    )]
    pub endpoint: Vec<String>,
    /// Context to use instead of the current one
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        env = "AEGIS_UPDATES_CONTEXT",
        hide_env_values = true
    )]
    pub context: Option<String>,
    /// File that contains the access token, or - for stdin
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "AEGIS_UPDATES_TOKEN_FILE",
        hide_env_values = true
    )]
    pub token_file: Option<PathBuf>,
    /// CA certificate that the daemons' API certificates are signed with
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "AEGIS_UPDATES_CA_FILE",
        hide_env_values = true
    )]
    pub ca_file: Option<PathBuf>,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        value_enum,
        default_value_t
    )]
    pub output: Format,
    /// Read consistency [default: linearizable, or local if there is no leader]
    #[arg(long, global = true, value_name = "LEVEL", value_enum, hide = true)]
    pub consistency: Option<Consistency>,
    /// Time to wait for a response, an upload or a plan [default: 10s for a response, otherwise no limit]
    #[arg(long, global = true, value_name = "DURATION")]
    pub timeout: Option<Millis>,
    /// Skip the confirmation prompt
    #[arg(long, global = true)]
    pub yes: bool,
    /// Reason to record in the journal
    #[arg(long, global = true, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Key that makes it safe to repeat this command within 24 hours
    #[arg(long, global = true, value_name = "KEY", hide = true)]
    pub idempotency_key: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    #[default]
    Table,
    Json,
    Yaml,
    Name,
}

/// Default path of the daemon's configuration file.
pub(crate) const DEFAULT_CONFIG: &str = "/etc/aegis-updates/config.toml";
