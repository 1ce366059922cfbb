//! The reference node: a small, durable HTTP key-value database that the tests and the demo update
//! in place of the real `aegis-server`.
//!
//! It implements the part of the Aegis API that aegis-updates uses, and can inject faults. The
//! `mint` subcommand creates a release by copying this binary and appending a trailer with a
//! version and a fault.
//!
//! It shares no code with aegis-updates.

mod auth;
mod client;
mod cluster;
mod fault;
mod health;
mod kv;
mod logging;
mod models;
mod node;
mod options;
mod peers;
mod record;
mod routes;
mod serve;
mod sessions;
mod store;
mod trailer;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Parser;

use self::logging::log;
use crate::options::{Command, Environment, Mint, Options};
use crate::trailer::Release;

#[expect(
    clippy::disallowed_methods,
    reason = "the child that holds the port only needs to wait"
)]
fn main() -> ExitCode {
    let options = Options::parse();
    let result = match options.command {
        Some(Command::Mint(mint)) => mint_release(mint),
        Some(Command::HoldPort { ms }) => {
            std::thread::sleep(Duration::from_millis(ms));
            Ok(())
        }
        None => serve_forever(options.serve),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            log(&message);
            ExitCode::FAILURE
        }
    }
}

fn mint_release(mint: Mint) -> Result<(), String> {
    // Parsed only to reject an invalid fault. The trailer stores the text.
    mint.fault.parse::<fault::Fault>()?;
    let release = Release {
        version: mint.version,
        fault: mint.fault,
        salt: mint.salt,
        only_nodes: mint.only_node,
        from_start: mint.from_start,
    };
    let size_min = mint.megabytes << 20;
    let minted = trailer::mint(Path::new("/proc/self/exe"), &mint.out, size_min, &release);
    minted.map_err(|error| format_error(&error))
}

fn serve_forever(options: options::Serve) -> Result<(), String> {
    let release =
        trailer::read(Path::new("/proc/self/exe")).map_err(|error| format_error(&error))?;
    let environment = Environment::read()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        // Few requests run concurrently, and the demo runs three nodes on one small machine.
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|source| format!("cannot start the runtime: {source}"))?;
    runtime.block_on(serve::run(release, options, environment))
}

fn format_error(error: &dyn std::error::Error) -> String {
    error
        .source()
        .map_or_else(|| error.to_string(), |source| format!("{error}: {source}"))
}

/// Returns the wall clock in Unix milliseconds, for the timestamps of peers and entries.
#[expect(
    clippy::disallowed_methods,
    reason = "the reference node is independent of the product's injected clocks"
)]
pub fn unix_ms() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as u64)
}
