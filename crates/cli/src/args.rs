//! The top level of the command line: global flags and the list of commands, which `Verb`
//! enumerates.
//!
//! Also declares the arguments of the commands that run on the local host, such as `serve` and
//! `config`. Doc comments on the `clap` types are the text of `--help`.

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;

use aegis_updates_api::member::Consistency;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::format::CURRENT as STORED_FORMAT;
use clap::error::ErrorKind;
use clap::{ArgAction, Args, FromArgMatches as _, Parser, Subcommand, ValueEnum};

use super::help::{self, Detail};
use crate::commands::{
    admin, cache, cluster, journal, node, overview, plan, policy, release, roll, scope, snapshot,
    token,
};
use crate::exit::Exit;
use crate::output::{report, term};

/// Rolling updates for clustered databases
#[derive(Debug, Parser)]
#[command(name = "aegis-updates", version, disable_help_flag = true)]
pub struct Cli {
    #[command(flatten)]
    pub globals: Globals,
    /// Print help: -h for a summary, --help for details, --help-all for every option
    #[arg(short, long, global = true, action = ArgAction::Help, help_heading = "Global options")]
    help: Option<bool>,
    #[command(subcommand)]
    pub verb: Verb,
}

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

impl Cli {
    /// Parses this process's arguments. If they request help or are invalid, prints the help or the
    /// usage error and exits.
    pub fn read() -> Self {
        Self::read_with_commit(None)
    }

    /// Like `read`, but `--version` also prints the commit that the binary was built from.
    #[doc(hidden)]
    pub fn read_with_commit(commit: Option<&str>) -> Self {
        let raw_args = std::env::args_os().collect::<Vec<_>>();
        // clap does not know `--help-all`. Pass it as `--help`, with the hidden options made
        // visible.
        let wants_full_help = raw_args.iter().any(|arg| arg == "--help-all");
        let args = raw_args.into_iter().map(|arg| {
            if arg == "--help-all" {
                "--help".into()
            } else {
                arg
            }
        });
        let detail = if wants_full_help {
            Detail::All
        } else {
            Detail::Common
        };
        let args: Vec<OsString> = args.collect();
        let format = requested_format(&args);
        // Scripts rely on `-V` printing a single line.
        let wants_build_details = args.iter().any(|arg| arg == "--version");
        Self::parse_args(args, detail).unwrap_or_else(|error| {
            if error.kind() == ErrorKind::DisplayVersion && wants_build_details {
                let text = format!("{error}{}", build_details(commit));
                // As in clap, a closed pipe is not an error.
                let _ = std::io::stdout().write_all(text.as_bytes());
                std::process::exit(0);
            }
            if error.use_stderr() {
                report::begin(format);
                let text = error.to_string();
                let message = text
                    .split("\n\n")
                    .next()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");
                report::record_error(serde_json::json!({ "error": message }));
                term::finish(Exit::Usage);
            }
            error.exit()
        })
    }

    /// Parses a command line. A group without a command, such as `journal`, runs its `list`.
    pub fn parse_args(mut args: Vec<OsString>, detail: Detail) -> Result<Self, clap::Error> {
        let command = help::command(detail);
        let matches = command.clone().try_get_matches_from(&args);
        let matches = matches.or_else(|error| match error.kind() {
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                args.push("list".into());
                command.try_get_matches_from(&args).map_err(|_| error)
            }
            _ => Err(error),
        });
        Self::from_arg_matches(&matches?)
    }
}

/// Returns the lines that `--version` prints after the name and version.
fn build_details(commit: Option<&str>) -> String {
    match commit {
        None | Some("") => format!("stored format {STORED_FORMAT}\n"),
        Some(commit) => format!("commit {commit}\nstored format {STORED_FORMAT}\n"),
    }
}

/// Finds the output format in a command line that may not parse.
fn requested_format(args: &[OsString]) -> Format {
    let words: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
    let value_at = |(index, word): (usize, &std::borrow::Cow<'_, str>)| {
        let rest = word
            .strip_prefix("--output")
            .or_else(|| word.strip_prefix("-o"))?;
        let value = if rest.is_empty() {
            words.get(index + 1)?
        } else {
            rest.trim_start_matches('=')
        };
        Format::from_str(value, false).ok()
    };
    words
        .iter()
        .enumerate()
        .find_map(value_at)
        .unwrap_or_default()
}

// Each flattened variant contributes the commands of one module in `commands`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    #[command(flatten)]
    Roll(roll::Verbs),
    #[command(flatten)]
    Top(overview::Verbs),
    #[command(flatten)]
    Plan(plan::Verbs),
    #[command(flatten)]
    Node(node::Verbs),
    #[command(flatten)]
    Release(release::Verbs),
    #[command(flatten)]
    Policy(policy::Verbs),
    #[command(flatten)]
    Snapshot(snapshot::Verbs),
    #[command(flatten)]
    Scope(scope::Verbs),
    #[command(flatten)]
    Cache(cache::Verbs),
    #[command(flatten)]
    Admin(admin::Verbs),
    #[command(flatten)]
    Cluster(cluster::Verbs),
    #[command(flatten)]
    Token(token::Verbs),
    #[command(flatten)]
    Journal(journal::Verbs),
    /// Check or print the daemon's configuration
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Detect the database on this host and write a configuration for it
    ///
    /// The database is not restarted. Without --set-up, the node stays observe-only until `node arm`,
    /// and a repeated run only offers to add a missing login.
    Adopt {
        /// Configuration file to write
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// Port of the database to adopt [default: all on this host]
        #[arg(long)]
        port: Option<u16>,
        /// Node name [default: the database's --node-id or --node-name, or the host name]
        #[arg(long)]
        name: Option<String>,
        /// Also check the host, start the daemons, and form and arm a cluster
        ///
        /// Shows the steps and asks once. The cluster accepts only uploaded releases. In a terminal,
        /// prints a join token for each other host that the database's peers run on. Nodes that share
        /// a binary each move to their own copy in their first roll. Safe to repeat. With --port, adds
        /// only that node.
        #[arg(long, conflicts_with_all = ["config", "name"])]
        set_up: bool,
        /// Join the cluster that --set-up started on another host
        ///
        /// Asks for the join token. With --yes, reads it from standard input.
        #[arg(long, requires = "set_up")]
        join: bool,
    },
    /// Check this host for problems and suggest fixes
    ///
    /// If the default configuration file does not exist, checks each of this host's daemons.
    Doctor {
        /// Configuration file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Run the daemon
    Serve(ServeArgs),
    /// Run the built-in supervisor. Started by the daemon
    #[command(hide = true)]
    RunDatabase {
        /// Configuration file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// Detach from the parent process
        #[arg(long)]
        detach: bool,
        /// Stop the database on SIGTERM, as the first process of a container should
        #[arg(long, conflicts_with = "detach")]
        foreground: bool,
    },
    /// Run one privileged job of the data checks. Started by the daemon
    #[command(hide = true)]
    DataHelper {
        /// Configuration file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// The file that describes the job
        job: PathBuf,
        /// Set inside the rehearsal's namespaces
        #[arg(long)]
        isolated: bool,
    },
    /// Export the secrets of a database that systemd is stopping. Started by systemd
    #[command(hide = true)]
    ExportSecrets {
        /// Configuration file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Return this host's databases to their process managers. Run by the package's removal
    #[command(hide = true)]
    HandBack {
        /// Change nothing, and wait until no plan is restarting one of them
        #[arg(long)]
        wait: bool,
    },
    /// Save and select the settings for connecting to a cluster
    #[command(subcommand)]
    Context(crate::commands::context::ContextVerb),
    /// Write the man pages. Used to build the package
    #[command(hide = true)]
    ManPages {
        /// Directory to write to
        directory: PathBuf,
    },
    /// Print a shell completion script
    Completions {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
}

/// Default path of the daemon's configuration file.
pub const DEFAULT_CONFIG: &str = "/etc/aegis-updates/config.toml";

#[derive(Debug, Args)]
pub struct ServeArgs {
    /// Configuration file
    #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// Join a cluster with the token in this file, unless this host is already a member
    #[arg(long, value_name = "FILE")]
    pub join: Option<PathBuf>,
    /// Create a single-node cluster for development and print its admin token, unless this host is already a member
    #[arg(long, conflicts_with = "join")]
    pub dev: bool,
    /// Override `node.data_dir`
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: Option<PathBuf>,
    /// Override `listen.api`
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<std::net::SocketAddr>,
    /// Allow the API to listen on a non-loopback address without TLS
    #[arg(long)]
    pub insecure_plaintext: bool,
}

#[derive(Debug, Subcommand)]
pub enum ConfigVerb {
    /// Validate the configuration file and its environment overrides
    Check {
        /// Configuration file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Print an example configuration that documents every key
    Example,
    /// Print the effective configuration, including defaults and environment overrides
    Show {
        /// Configuration file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_details_omit_an_unknown_commit() {
        let last = format!("stored format {STORED_FORMAT}\n");
        assert_eq!(build_details(None), last);
        assert_eq!(build_details(Some("")), last);
        assert_eq!(build_details(Some("abc")), format!("commit abc\n{last}"));
    }

    #[test]
    fn group_without_command_runs_list() {
        let parse = |args: &str| {
            let args = args.split(' ').map(OsString::from);
            Cli::parse_args(args.collect(), Detail::Common).map(|cli| format!("{:?}", cli.verb))
        };
        for group in [
            "journal", "plan", "node", "release", "snapshot", "scope", "token",
        ] {
            let expected = parse(&format!("aegis-updates {group} list")).unwrap();
            assert_eq!(parse(&format!("aegis-updates {group}")).unwrap(), expected);
            assert_eq!(
                parse(&format!("aegis-updates {group} --yes")).unwrap(),
                expected
            );
        }
        assert!(parse("aegis-updates").is_err());
        assert!(parse("aegis-updates cluster").is_err());
        assert!(parse("aegis-updates plan show").is_err());
    }
}
