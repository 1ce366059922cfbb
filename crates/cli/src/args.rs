//! The top level of the command line: global flags and the list of commands, which `Verb`
//! enumerates.
//!
//! Also declares the arguments of the commands that run on the local host, such as `serve` and
//! `config`. Doc comments on the `clap` types are the text of `--help`.

use std::path::PathBuf;

use clap::{ArgAction, Args, Parser, Subcommand};

use crate::commands::cache::CacheVerb;
use crate::commands::cluster::ClusterVerb;
use crate::commands::journal::JournalVerb;
use crate::commands::release::{ArchiveVerb, ReleaseVerb};
use crate::commands::{
    admin, cache, cluster, journal, node, overview, plan, policy, release, roll, scope, snapshot,
    token,
};
use crate::globals::{DEFAULT_CONFIG, Globals};
use crate::local_daemons::Target;

/// Upgrade an Aegis database cluster while it serves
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
    /// Set up this host for the database that already runs on it
    ///
    /// Run `adopt --set-up` on the first host, and `adopt --set-up --join` on each other host. That
    /// finds the running nodes, writes their configuration, starts the daemons and forms the
    /// cluster. The database is not restarted.
    ///
    /// Without --set-up, `adopt` only writes the configuration. The node then stays observe-only
    /// until `node arm`. A repeated run changes nothing, but offers to add the database login if none
    /// is configured.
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
        /// Also check the host, start the daemons, form a cluster and enable updates
        ///
        /// Shows the steps and asks once. In a terminal,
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

impl Target {
    pub(crate) fn of(verb: &Verb) -> Self {
        match verb {
            Verb::Journal(journal::Verbs::Journal(JournalVerb::Verify { file: Some(_) }))
            | Verb::Release(release::Verbs::Release(
                ReleaseVerb::Make(_) | ReleaseVerb::Archive(ArchiveVerb::Export { .. }),
            )) => Self::Offline,
            Verb::Journal(journal::Verbs::Journal(JournalVerb::Verify { file: None }))
            | Verb::Cluster(cluster::Verbs::Cluster(ClusterVerb::Moved { .. }))
            | Verb::Cache(cache::Verbs::Cache(CacheVerb::Get { .. } | CacheVerb::Set { .. })) => {
                Self::OneMember
            }
            _ => Self::AnyMember,
        }
    }
}
