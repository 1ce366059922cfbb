//! Re-exports the command-line interface from `aegis_updates_cli`, for programs that embed it.
//! `Cli` holds the parsed arguments, the `Verb` types are its subcommands, and `Exit` is its exit
//! status.
//!
//! ```
//! use aegis_updates::cli::{Cli, run};
//!
//! async fn run_command_line() -> std::process::ExitCode {
//!     let cli = Cli::read();
//!     run(cli.globals, cli.verb).await.into()
//! }
//! ```

pub use aegis_updates_cli::{
    Cli, ClusterVerb, ClusterVerbs, ConfigVerb, Exit, Format, Globals, NodeVerb, NodeVerbs,
    ServeArgs, Verb, exit, run, typed,
};
