//! The `aegis-updates` command line: argument parsing, requests to a cluster's API, and output.
//!
//! `Cli::read` parses the arguments, and `run` executes a command. Each command group, such as
//! `plan` or `node`, has a module in `commands` that defines its `clap` types, sends its requests
//! and prints the responses. The doc comments on the `clap` types are the text of `--help`.
//!
//! The code that commands share does not import `commands`. `plan_flow` previews, confirms and starts
//! a plan, `follow` follows it, and `output` formats the responses.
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

#![warn(unreachable_pub)]

mod args;
mod commands;
mod confirm;
pub mod exit;
mod exit_code;
mod follow;
mod globals;
mod journal_pages;
mod options;
mod parse;
mod plan_control;
mod plan_flow;
mod plan_lookup;
mod session;
mod upload;

mod endpoint;
pub mod help;
mod local_daemons;
pub mod output;

/// The renderers that the simulation's tests call.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::commands::rollback::rollback_question;
    pub use crate::follow::receipt::receipt;
    pub use crate::follow::watch::Teller;
    pub use crate::output::wrap::wrapped;
    pub use crate::plan_flow::prompt::previewed;
}

pub use self::args::{Cli, ConfigVerb, ServeArgs, Verb};
pub use self::exit::Exit;
use self::exit::Failure;
pub use self::globals::{Format, Globals};
use crate::session::{CommandResult, NEEDS_DAEMON, Session};
pub use endpoint::read_secret;
pub use local_daemons::suggest_configs;

pub use self::commands::cluster::{ClusterVerb, Verbs as ClusterVerbs};
pub use self::commands::node::{NodeVerb, Verbs as NodeVerbs};
pub use self::commands::node_backup::{BackupArgs, RestoreArgs};
use self::commands::{
    admin, cache, cluster, journal, node, overview, plan, policy, release, roll, scope, snapshot,
    token,
};
use self::output::term;
pub use crate::confirm::{ask, typed};

/// Runs a command that does not need the daemon's local state, and returns its exit code. Errors
/// are printed to stderr.
pub async fn run(globals: Globals, verb: Verb) -> Exit {
    output::report::begin(globals.output);
    let outcome = match verb {
        Verb::Completions { shell } => {
            term::verbatim(help::generate::completions(shell).trim_end());
            Ok(Exit::Reached)
        }
        Verb::ManPages { directory } => {
            let written = help::generate::man_pages(&directory).map(|()| Exit::Reached);
            written.map_err(|error| Failure::usage(format!("{}: {error}", directory.display())))
        }
        Verb::Context(verb) => commands::context::run(&globals, verb).map(|()| Exit::Reached),
        verb => match endpoint::build_session(globals, local_daemons::Target::of(&verb)) {
            Ok(session) => dispatch(&session, verb).await,
            Err(failure) => Err(failure),
        },
    };
    term::finish(outcome.unwrap_or_else(|failure| failure.report()))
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
        | Verb::ExportSecrets { .. }
        | Verb::HandBack { .. }
        | Verb::ManPages { .. }
        | Verb::Context(_)
        | Verb::Completions { .. } => Err(Failure::usage(NEEDS_DAEMON)),
    }
}
