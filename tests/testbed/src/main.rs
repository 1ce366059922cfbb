//! The binary that `cargo xtask demo` runs.

use std::process::ExitCode;

use aegis_updates_testbed::arguments::Options;
use aegis_updates_testbed::driver;
use clap::Parser as _;

#[tokio::main]
async fn main() -> ExitCode {
    driver::run(Options::parse()).await.into()
}
