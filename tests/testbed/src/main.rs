//! The demo binary that `cargo xtask demo` runs. It parses the command line and calls `driver`,
//! which runs update scenarios on a local test cluster.

use std::process::ExitCode;

use aegis_updates_testbed::arguments::Options;
use aegis_updates_testbed::driver;
use clap::Parser as _;

#[tokio::main]
async fn main() -> ExitCode {
    driver::run(Options::parse()).await.into()
}
