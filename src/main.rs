//! The `aegis-updates` binary, which is both the daemon and its CLI. It parses the command line,
//! starts the Tokio runtime and runs the subcommand.

use std::process::ExitCode;

use aegis_updates::cli::{Cli, Exit};
#[cfg(feature = "daemon")]
use aegis_updates::daemon::command::run;

#[cfg(not(feature = "daemon"))]
async fn run(cli: Cli) -> Exit {
    aegis_updates::cli::run(cli.globals, cli.verb).await
}

fn main() -> ExitCode {
    // `cargo xtask dist` sets this variable. Only the binary reads it, so that a new commit
    // recompiles no library.
    let cli = Cli::read_with_commit(option_env!("AEGIS_UPDATES_BUILD_COMMIT"));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let exit = match runtime {
        Ok(runtime) => runtime.block_on(run(cli)),
        Err(error) => {
            eprintln!("error: failed to start the async runtime: {error}");
            Exit::Internal
        }
    };
    exit.into()
}
