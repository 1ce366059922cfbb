//! Tests rolling updates of the real `aegis-server` database, with real daemons behind HAProxy. Run
//! it with `cargo xtask real-aegis`.
//!
//! By default it runs the fixed scenarios in the module `acts`. With `--rounds`, it runs the
//! endurance test in `rounds`. The cluster setup, load generator, monitoring and report come from
//! the testbed crate, which the demo also uses.
//!
//! CI does not run this example, because it needs programs from outside this repository.

mod acts;
mod files;
mod rounds;

use std::path::PathBuf;
use std::process::ExitCode;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_testbed::clock::Clock;
use aegis_updates_testbed::cluster::{Cluster, Tools};
use aegis_updates_testbed::console::print_line;
use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::report;
use aegis_updates_testbed::timings::Timings;
use clap::Parser;

#[derive(Debug, Parser)]
struct Options {
    /// Path to the aegis-updates binary
    #[arg(long)]
    updater: PathBuf,
    /// VERSION=PATH of the aegis-server that every node starts with
    #[arg(long, value_parser = release)]
    old: Release,
    /// VERSION=PATH of the aegis-server to roll out
    #[arg(long, value_parser = release)]
    new: Release,
    /// Keep the directory with configurations, logs and data
    #[arg(long)]
    keep: bool,
    /// Instead of the default scenarios, roll forward and back this many times. Every second round
    /// kills the leader's daemon
    #[arg(long)]
    rounds: Option<usize>,
    /// Number of the first round
    #[arg(long, default_value_t = 0, requires = "rounds")]
    from: usize,
}

/// `drain_grace` and `ready_settle` give the load balancer time to notice that a node has left or
/// returned to rotation. They have the product's default values, because HAProxy runs with its
/// default health checks.
///
/// The rejoin timeout is long because `aegis-server` sends heartbeats only every 5 s. `soak` is how
/// long an updated node is monitored before the next one starts.
const TIMINGS: Timings = Timings {
    drain_grace: Millis::seconds(7),
    ready_settle: Millis::seconds(5),
    verify: Millis::seconds(20),
    rejoin: Millis::seconds(60),
    soak: Millis::seconds(2),
    ..Timings::DEMO
};

/// How often HAProxy polls each daemon for readiness. This is about the longest interval that the
/// default `drain_grace` covers.
pub const AGENT_CHECK_INTERVAL: Millis = Millis::seconds(5);

#[tokio::main]
async fn main() -> ExitCode {
    let result = tokio::select! {
        result = run(Options::parse()) => result,
        _ = tokio::signal::ctrl_c() => Err(Error("stopped by Ctrl-C".to_owned())),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            print_line(&format!("run aborted: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Runs the default scenarios or the endurance test. Returns true if every check passed.
async fn run(options: Options) -> Result<bool, Error> {
    for (name, release) in [("old", &options.old), ("new", &options.new)] {
        print_line(&format!(
            "{name}: aegis-server {}, SHA-256 {}",
            release.version, release.sha256
        ));
    }
    print_line(&TIMINGS.to_string());
    let tools = Tools {
        updater: options.updater,
        // The path of the stand-in database that other tests use. This example does not need it.
        reference_node: PathBuf::new(),
        timings: TIMINGS,
        clock: Clock::start(),
        environment: Vec::new(),
    };
    if let Some(count) = options.rounds {
        let releases = (&options.old, &options.new);
        return rounds::run(&tools, releases, (options.from, count), options.keep).await;
    }
    let mut cluster = Cluster::form_with_release(tools, &options.old).await?;
    let results = acts::run_all(&mut cluster, &options.new).await;
    if results.is_err() || options.keep {
        print_line(&format!(
            "files kept in {}",
            cluster.keep_directory().display()
        ));
    }
    let results = results?;
    print_line("");
    print_line(report::render(&results).trim_end());
    Ok(report::all_passed(&results))
}

fn release(text: &str) -> Result<Release, String> {
    let (version, path) = text.split_once('=').ok_or("expected VERSION=PATH")?;
    let path = std::path::absolute(path).map_err(|error| error.to_string())?;
    Release::from_file(version, &path).map_err(|error| error.to_string())
}
