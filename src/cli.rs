//! The command line, for programs that embed it.

// Internals that an earlier release exposed.
#[doc(hidden)]
pub use aegis_updates_cli::commands::{roll, rollback, status, watch};
#[doc(hidden)]
pub use aegis_updates_cli::output::{records, term as say};
pub use aegis_updates_cli::{
    Cli, ClusterVerb, ClusterVerbs, ConfigVerb, Exit, Format, Globals, NodeVerb, NodeVerbs,
    ServeArgs, Verb, exit, run, typed,
};
