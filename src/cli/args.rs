//! The grammar of the command line. Says nothing of what the verbs do.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{
    ArgAction, Args, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
    ValueEnum,
};

use super::exit::HELP;
use super::{
    admin, cache, cluster, journal, node, plan, policy, release, roll, scope, snapshot, strategy,
    token, top,
};
use crate::base::duration::Millis;
use crate::control::service::Consistency;

/// Rolling updates for quorum databases, without downtime.
#[derive(Debug, Parser)]
#[command(name = "aegis-updates", version, disable_help_flag = true, after_help = HELP)]
pub struct Cli {
    /// Print help; --help-all prints every option
    #[arg(short, long, global = true, action = ArgAction::HelpShort, help_heading = "Options of every command")]
    help: Option<bool>,
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Options of every command")]
pub struct Globals {
    /// A member: http://host:port, https://…, or unix:/path of a control socket. Several: a lost one is replaced
    #[arg(
        long,
        global = true,
        env = "AEGIS_UPDATES_ENDPOINT",
        value_delimiter = ','
    )]
    pub endpoint: Vec<String>,
    /// A context of ~/.config/aegis-updates/cli.toml
    #[arg(long, global = true, env = "AEGIS_UPDATES_CONTEXT", hide = true)]
    pub context: Option<String>,
    /// The file that holds the token's secret
    #[arg(long, global = true, env = "AEGIS_UPDATES_TOKEN_FILE")]
    pub token_file: Option<PathBuf>,
    /// How results are printed
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: Format,
    /// Where reads are answered from; absent: linearizable, local without a leader
    #[arg(long, global = true, value_enum, hide = true)]
    pub consistency: Option<Consistency>,
    /// How long to wait for an answer (10s), or for the end of a watch (for ever)
    #[arg(long, global = true)]
    pub timeout: Option<Millis>,
    /// Do not ask
    #[arg(long, global = true)]
    pub yes: bool,
    /// Why; stands in the journal
    #[arg(long, global = true)]
    pub reason: Option<String>,
    /// Makes repeating this very command harmless, also days later
    #[arg(long, global = true, hide = true)]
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
    /// As this process was called. `--help` shows what people use, `--help-all` the rest as well.
    pub fn read() -> Self {
        let given = std::env::args_os().collect::<Vec<_>>();
        let all = given.iter().any(|word| word == "--help-all");
        let words = given.into_iter().map(|word| match word == "--help-all" {
            true => "--help".into(),
            false => word,
        });
        Self::of(words.collect(), all).unwrap_or_else(|error| error.exit())
    }

    /// A noun alone, as in `journal`, lists what there is.
    fn of(mut words: Vec<OsString>, all: bool) -> Result<Self, clap::Error> {
        let command = told(Self::command(), all);
        let matches = command.clone().try_get_matches_from(&words);
        let matches = matches.or_else(|error| match error.kind() {
            ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
                words.push("list".into());
                command.try_get_matches_from(&words).map_err(|_| error)
            }
            _ => Err(error),
        });
        Self::from_arg_matches(&matches?)
    }
}

/// Every option with its default, where a plan's strategy has one; the seldom ones only where all are asked for.
fn told(command: Command, all: bool) -> Command {
    let command = command.mut_args(|arg| {
        let arg = match all {
            true => arg.hide(false),
            false => arg,
        };
        let default = strategy::default_of(arg.get_id().as_str());
        match (default, arg.get_help().cloned()) {
            (Some(default), Some(help)) => arg.help(format!("{help} [{default}]")),
            _ => arg,
        }
    });
    command.mut_subcommands(|verb| told(verb, all))
}

/// Each file of verbs may bring several nouns; they are listed there.
#[derive(Debug, Subcommand)]
pub enum Verb {
    #[command(flatten)]
    Roll(roll::Verbs),
    #[command(flatten)]
    Top(top::Verbs),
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
    /// The daemon's configuration file
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Find the database that runs here and write the daemon's configuration; changes nothing else
    Adopt {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// Where the database listens; needed where several run
        #[arg(long)]
        port: Option<u16>,
        /// The node's name; its --node-id, else the host's name, where absent
        #[arg(long)]
        name: Option<String>,
    },
    /// Look at all that may be wrong on this host, and say what to type
    Doctor {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Run the daemon of this host
    Serve(ServeArgs),
    /// The supervisor of a supervised database; started by the daemon, not by people
    #[command(hide = true)]
    RunDatabase {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// As nobody's child
        #[arg(long)]
        detach: bool,
        /// Told to end, it stops the database first: for the first process of a container
        #[arg(long, conflicts_with = "detach")]
        foreground: bool,
    },
    /// Run one privileged job of the data checks. Started by the daemon
    #[command(hide = true)]
    DataHelper {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
        /// The file that describes the job
        job: PathBuf,
        /// Set inside the rehearsal's namespaces
        #[arg(long)]
        isolated: bool,
    },
    /// Completions for a shell, to stdout
    Completions { shell: clap_complete::Shell },
}

/// Where the daemon's file lies.
pub const DEFAULT_CONFIG: &str = "/etc/aegis-updates/config.toml";

#[derive(Debug, Args)]
pub struct ServeArgs {
    #[arg(long, default_value = DEFAULT_CONFIG)]
    pub config: PathBuf,
    /// The file that holds a join token; used while this host belongs to no cluster
    #[arg(long)]
    pub join: Option<PathBuf>,
    /// To try it out: where this host belongs to no cluster, form one of it alone, and print its administrator's token
    #[arg(long, conflicts_with = "join")]
    pub dev: bool,
    /// Instead of `node.data_dir`
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Instead of `listen.api`
    #[arg(long)]
    pub listen: Option<std::net::SocketAddr>,
    /// Allow an API listener beyond loopback without TLS
    #[arg(long)]
    pub insecure_plaintext: bool,
}

#[derive(Debug, Subcommand)]
pub enum ConfigVerb {
    /// Read the file and the environment, and name every problem
    Check {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Print a commented example
    Example,
    /// Print what is in force, defaults and environment included
    Show {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noun_alone_lists_what_there_is() {
        let of = |words: &str| {
            let words = words.split(' ').map(OsString::from);
            Cli::of(words.collect(), false).map(|cli| format!("{:?}", cli.verb))
        };
        for noun in [
            "journal", "plan", "node", "release", "snapshot", "scope", "token",
        ] {
            let whole = of(&format!("aegis-updates {noun} list")).unwrap();
            assert_eq!(of(&format!("aegis-updates {noun}")).unwrap(), whole);
            assert_eq!(of(&format!("aegis-updates {noun} --yes")).unwrap(), whole);
        }
        assert!(of("aegis-updates").is_err());
        assert!(of("aegis-updates cluster").is_err());
        assert!(of("aegis-updates plan show").is_err());
    }
}
