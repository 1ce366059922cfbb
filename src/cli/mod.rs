//! The `aegis-updates` command line: argument parsing, requests to a cluster's API, and output.
//!
//! `Cli::read` parses the arguments, and `run` executes a command. Each command group, such as
//! `plan` or `node`, has a module that defines its `clap` types, sends its requests and prints the
//! responses. The doc comments on the `clap` types are the text of `--help`.
//!
//! The enums named `…Verb` and `Verbs` are the `clap` subcommands.
//!
//! Plans run in the daemons. A command such as `roll` only creates a plan and follows it, so the
//! plan continues if the command exits.
//!
//! Data goes to stdout. Progress, warnings and prompts go to stderr, so that scripts can parse the
//! output. The `exit` module defines the exit codes.
//!
//! Commands that need the daemon's own files or processes, such as `serve`, `adopt` and `cluster
//! init`, are declared here but implemented by the daemon, which handles them before it calls
//! `run`.

mod approval;
mod archive;
mod args;
pub mod exit;

mod chosen;
mod confirm;
mod data_policy;
mod drain;
mod endpoint;
mod exported;
pub mod help;
mod output;
pub mod say;
mod sent;

mod strategy;

mod admin;
mod cache;
mod can_stop;
mod cluster;
mod compat;
mod edit;
mod hold;
mod journal;
mod node;
mod plan;
mod policy;
mod preview;
pub mod records;
mod release;
mod restart;
pub mod roll;
pub mod rollback;
mod scope;
mod sign;
mod snapshot;
pub mod status;
mod token;
mod top;
pub mod watch;

pub use args::{Cli, ConfigVerb, Format, Globals, ServeArgs, Verb};
pub use cluster::{ClusterVerb, Verbs as ClusterVerbs};
pub use confirm::typed;
pub use exit::Exit;
pub use node::{NodeVerb, Verbs as NodeVerbs};

use clap::CommandFactory as _;

use crate::client::Client;
use exit::Failure;

/// The API client and the global flags, which every command receives.
struct Session {
    client: Client,
    globals: Globals,
}

/// The result of a command: its exit code, or an error to print.
type Done = Result<Exit, Failure>;

/// Runs a command that does not need the daemon's local state, and returns its exit code. Errors
/// are printed to stderr.
pub async fn run(globals: Globals, verb: Verb) -> Exit {
    let outcome = match verb {
        Verb::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "aegis-updates", &mut script);
            say::data(String::from_utf8_lossy(&script).trim_end());
            return Exit::Reached;
        }
        verb => match endpoint::session(globals) {
            Ok(session) => dispatch(&session, verb).await,
            Err(failure) => Err(failure),
        },
    };
    outcome.unwrap_or_else(|failure| {
        say::tell(&failure.to_string());
        failure.exit()
    })
}

async fn dispatch(session: &Session, verb: Verb) -> Done {
    match verb {
        Verb::Roll(verbs) => roll::run(session, verbs).await,
        Verb::Top(verbs) => top::run(session, verbs).await,
        Verb::Plan(verbs) => plan::run(session, verbs).await,
        Verb::Node(verbs) => node::run(session, verbs).await,
        Verb::Cluster(verbs) => cluster::run(session, verbs).await,
        Verb::Token(verbs) => token::run(session, verbs).await,
        Verb::Journal(verbs) => journal::run(session, verbs).await,
        Verb::Release(verbs) => release::run(session, verbs).await,
        Verb::Policy(verbs) => policy::run(session, verbs).await,
        Verb::Cache(verbs) => cache::run(session, verbs).await,
        Verb::Admin(verbs) => admin::run(session, verbs).await,
        Verb::Scope(verbs) => scope::run(session, verbs).await,
        Verb::Snapshot(verbs) => snapshot::run(session, verbs).await,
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
