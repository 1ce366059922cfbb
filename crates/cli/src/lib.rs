//! The `aegis-updates` command line: argument parsing, requests to a cluster's API, and output.
//!
//! `Cli::read` parses the arguments, and `run` executes a command. Each command group, such as
//! `plan` or `node`, has a module in `commands` that defines its `clap` types, sends its requests
//! and prints the responses. The doc comments on the `clap` types are the text of `--help`.
//!
//! The enums named `…Verb` and `Verbs` are the `clap` subcommands.
//!
//! Plans (updates, restarts, drains and rollbacks) run in the daemons. A command such as `roll`
//! only creates a plan and follows it, so the plan continues if the command exits.
//!
//! Data goes to stdout. Progress, warnings and prompts go to stderr, so that scripts can parse the
//! output. The `exit` module defines the exit codes.
//!
//! Commands that need the daemon's own files or processes, such as `serve`, `adopt` and `cluster
//! init`, are only declared here. `daemon::command` in the root crate handles them, and passes all
//! others to `run`.

mod args;
pub mod commands;
pub mod exit;
mod options;

mod endpoint;
pub mod help;
pub mod output;

use aegis_updates_api::client::Client;
pub use args::{Cli, ConfigVerb, Format, Globals, ServeArgs, Verb};
use clap::CommandFactory as _;
pub use exit::Exit;
use exit::Failure;

pub use self::commands::cluster::{ClusterVerb, Verbs as ClusterVerbs};
pub use self::commands::node::{NodeVerb, Verbs as NodeVerbs};
use self::commands::{
    admin, cache, cluster, journal, node, overview, plan, policy, release, roll, scope, snapshot,
    token,
};
pub use self::output::confirm::typed;
use self::output::term;

/// The API client and the global flags, which every command receives.
struct Session {
    client: Client,
    globals: Globals,
}

/// The result of a command: its exit code, or an error to print.
type CommandResult = Result<Exit, Failure>;

/// Runs a command that does not need the daemon's local state, and returns its exit code. Errors
/// are printed to stderr.
pub async fn run(globals: Globals, verb: Verb) -> Exit {
    let outcome = match verb {
        Verb::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "aegis-updates", &mut script);
            term::verbatim(String::from_utf8_lossy(&script).trim_end());
            return Exit::Reached;
        }
        verb => match endpoint::build_session(globals) {
            Ok(session) => dispatch(&session, verb).await,
            Err(failure) => Err(failure),
        },
    };
    outcome.unwrap_or_else(|failure| {
        term::tell(&failure.to_string());
        failure.exit()
    })
}

async fn dispatch(session: &Session, verb: Verb) -> CommandResult {
    match verb {
        Verb::Roll(subcommand) => roll::run(session, subcommand).await,
        Verb::Top(subcommand) => overview::run(session, subcommand).await,
        Verb::Plan(subcommand) => plan::run(session, subcommand).await,
        Verb::Node(subcommand) => node::run(session, subcommand).await,
        Verb::Cluster(subcommand) => cluster::run(session, subcommand).await,
        Verb::Token(subcommand) => token::run(session, subcommand).await,
        Verb::Journal(subcommand) => journal::run(session, subcommand).await,
        Verb::Release(subcommand) => release::run(session, subcommand).await,
        Verb::Policy(subcommand) => policy::run(session, subcommand).await,
        Verb::Cache(subcommand) => cache::run(session, subcommand).await,
        Verb::Admin(subcommand) => admin::run(session, subcommand).await,
        Verb::Scope(subcommand) => scope::run(session, subcommand).await,
        Verb::Snapshot(subcommand) => snapshot::run(session, subcommand).await,
        Verb::Adopt { .. }
        | Verb::Doctor { .. }
        | Verb::Config(_)
        | Verb::Serve(_)
        | Verb::RunDatabase { .. }
        | Verb::DataHelper { .. }
        | Verb::Completions { .. } => {
            Err(Failure::usage("this command does not contact a cluster"))
        }
    }
}
