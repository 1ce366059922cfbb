//! `cargo xtask demo`: forms a cluster, runs the scenarios, prints the report and stops every
//! process that it started. With `--check`, it checks a recorded trace instead.
//!
//! The exit code is 0 (`Exit::Reached`) if no check fails, and 1 (`Exit::Internal`) otherwise.

use std::path::{Path, PathBuf};

use aegis_updates_cli::Exit;
use tokio::signal::unix::{SignalKind, signal};

use super::arguments::{Options, ScenarioName};
use super::clock::Clock;
use super::cluster::{Cluster, Tools};
use super::error::Error;
use super::releases::Recipe;
use super::report;
use super::timings::Timings;
use crate::console::{print_detail, print_line, print_summary, set_compact, show_progress};
use crate::scenario_result::ScenarioResult;
use crate::scenario_run::{CONNECTIONS, RATE_PER_S};
use crate::scenarios::FinishedScenario;
use crate::{check_trace, scenarios, summary};

pub async fn run(options: Options) -> Exit {
    if let Some(path) = &options.check {
        return check_trace::run(path);
    }
    set_compact(!options.verbose);
    let result = tokio::select! {
        result = run_demo(&options) => result,
        name = shutdown_signal() => Err(Error(format!("interrupted by {name}"))),
    };
    match result {
        Ok(results) if results.is_empty() => {
            print_line("No scenario ran.");
            Exit::Internal
        }
        Ok(results) => {
            print_summary(&summary::clients(&results));
            print_detail("");
            print_detail(report::render(&results).trim_end());
            let conclusion = report::conclusion(&results);
            print_summary(&format!("{conclusion} Add --verbose for details."));
            if report::has_failed(&results) {
                Exit::Internal
            } else {
                Exit::Reached
            }
        }
        Err(error) => {
            print_line(&format!("the demo failed: {error}"));
            Exit::Internal
        }
    }
}

async fn run_demo(options: &Options) -> Result<Vec<ScenarioResult>, Error> {
    let tools = tools(options)?;
    print_detail(&tools.timings.to_string());
    print_detail(&format!(
        "load: {RATE_PER_S} requests/s on {CONNECTIONS} connections through a load balancer that checks /ready and never retries"
    ));
    print_summary(&format!(
        "Three nodes, shortened timings, {RATE_PER_S} requests/s through a balancer, no retries."
    ));
    show_progress("  forming the cluster");
    let mut cluster = Cluster::form(tools, Default::default()).await?;
    let results = run_scenarios(&mut cluster, options).await;
    if results.is_err() || options.keep {
        print_line(&format!(
            "kept the working directory: {}",
            cluster.keep_directory().display()
        ));
    }
    results
}

/// Runs the scenario that `--act` selects, or all six. A roll is a rolling update. Scenario d
/// rolls one back, so it needs a completed roll first.
async fn run_scenarios(
    cluster: &mut Cluster,
    options: &Options,
) -> Result<Vec<ScenarioResult>, Error> {
    let first = Recipe::healthy("1.1.0");
    let finished = match options.act {
        Some(ScenarioName::A) => vec![scenarios::roll(cluster, &first).await?],
        Some(ScenarioName::B) => vec![scenarios::fail_on_second_node(cluster).await?],
        Some(ScenarioName::C) => vec![scenarios::kill_leader(cluster).await?],
        Some(ScenarioName::D) => {
            let rolled = scenarios::roll(cluster, &first).await?;
            let rolled_back = scenarios::roll_back(cluster, &rolled).await?;
            vec![rolled, rolled_back]
        }
        Some(ScenarioName::E) => vec![scenarios::lose_quorum(cluster).await?],
        Some(ScenarioName::F) => Vec::from_iter(scenarios::refuse_data_loss(cluster).await?),
        None => {
            let mut finished = vec![scenarios::roll(cluster, &first).await?];
            finished.push(scenarios::fail_on_second_node(cluster).await?);
            let rolled = scenarios::kill_leader(cluster).await?;
            let rolled_back = scenarios::roll_back(cluster, &rolled).await?;
            finished.extend([rolled, rolled_back]);
            cluster.restart_origin().await?;
            finished.push(scenarios::lose_quorum(cluster).await?);
            finished.extend(scenarios::refuse_data_loss(cluster).await?);
            finished
        }
    };
    Ok(finished
        .into_iter()
        .map(|finished: FinishedScenario| finished.result)
        .collect())
}

fn tools(options: &Options) -> Result<Tools, Error> {
    Ok(Tools {
        updater: executable(options.updater.as_deref())?,
        reference_node: executable(options.reference_node.as_deref())?,
        timings: Timings::DEMO,
        clock: Clock::start(),
        environment: Vec::new(),
    })
}

/// Makes the path absolute, because the daemons run in other working directories.
fn executable(path: Option<&Path>) -> Result<PathBuf, Error> {
    let path = path.unwrap_or(Path::new(""));
    std::path::absolute(path).map_err(Error::io("find", path.display()))
}

/// Waits for SIGINT or SIGTERM and returns its name. The caller then drops the running demo, which
/// kills its processes.
async fn shutdown_signal() -> &'static str {
    let kinds = (SignalKind::interrupt(), SignalKind::terminate());
    let (Ok(mut interrupt), Ok(mut terminate)) = (signal(kinds.0), signal(kinds.1)) else {
        // Without handlers, the signals keep their default action.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => "Ctrl-C",
        _ = terminate.recv() => "SIGTERM",
    }
}
