//! The command line: one file per noun, with its verbs, what each asks and how its answer is shown. Data goes to
//! stdout, progress and questions to stderr. Verbs that need the daemon's own files or processes are named here and
//! carried out on the floor above.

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
    admin, cache, cluster, journal, node, plan, policy, release, roll, scope, snapshot, token, top,
};
pub use self::output::confirm::typed;
use self::output::term;

/// What every verb works with.
struct Session {
    client: Client,
    globals: Globals,
}

type Done = Result<Exit, Failure>;

/// Carries out a verb that speaks with a cluster; prints what went wrong.
pub async fn run(globals: Globals, verb: Verb) -> Exit {
    let outcome = match verb {
        Verb::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "aegis-updates", &mut script);
            term::data(String::from_utf8_lossy(&script).trim_end());
            return Exit::Reached;
        }
        verb => match endpoint::session(globals) {
            Ok(session) => dispatch(&session, verb).await,
            Err(failure) => Err(failure),
        },
    };
    outcome.unwrap_or_else(|failure| {
        term::tell(&failure.to_string());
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
