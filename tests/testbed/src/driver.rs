//! `cargo xtask demo`: forms a cluster, runs the scenarios, prints the report and stops every
//! process that it started. It exits with 0 only if every check passes.

use std::path::{Path, PathBuf};

use aegis_updates_cli::Exit;
use tokio::signal::unix::{SignalKind, signal};

use super::act::Act;
use super::acts::{self, Played};
use super::arguments::{ActName, Options};
use super::clock::Clock;
use super::cluster::{Cluster, Tools};
use super::error::Error;
use super::live::say;
use super::releases::Recipe;
use super::scene::{CONNECTIONS, RATE_PER_S};
use super::timings::Timings;
use super::{check, report};

pub async fn run(options: Options) -> Exit {
    if let Some(path) = &options.check {
        return check::run(path);
    }
    let ended = tokio::select! {
        ended = play(&options) => ended,
        name = stopped() => Err(Error(format!("interrupted by {name}"))),
    };
    match ended {
        Ok(acts) => {
            say("");
            say(report::render(&acts).trim_end());
            if report::is_as_it_should_be(&acts) {
                Exit::Reached
            } else {
                Exit::Internal
            }
        }
        Err(error) => {
            say(&format!("the demo failed: {error}"));
            Exit::Internal
        }
    }
}

async fn play(options: &Options) -> Result<Vec<Act>, Error> {
    let tools = tools(options)?;
    say(&tools.timings.to_string());
    say(&format!(
        "load: {RATE_PER_S} requests/s on {CONNECTIONS} connections through a load balancer that checks /ready and never retries"
    ));
    let mut cluster = Cluster::form(tools, &Recipe::sound("1.0.0")).await?;
    let acts = play_on(&mut cluster, options).await;
    if acts.is_err() || options.keep {
        say(&format!(
            "kept the working directory: {}",
            cluster.keep().display()
        ));
    }
    acts
}

async fn play_on(cluster: &mut Cluster, options: &Options) -> Result<Vec<Act>, Error> {
    let first = Recipe::sound("1.1.0");
    let played = match options.act {
        Some(ActName::A) => vec![acts::roll(cluster, &first).await?],
        Some(ActName::B) => vec![acts::bad_second(cluster).await?],
        Some(ActName::C) => vec![acts::leader_killed(cluster).await?],
        Some(ActName::D) => {
            let rolled = acts::roll(cluster, &first).await?;
            let back = acts::taken_back(cluster, &rolled).await?;
            vec![rolled, back]
        }
        None => {
            let mut played = vec![acts::roll(cluster, &first).await?];
            played.push(acts::bad_second(cluster).await?);
            let rolled = acts::leader_killed(cluster).await?;
            let back = acts::taken_back(cluster, &rolled).await?;
            played.extend([rolled, back]);
            played
        }
    };
    Ok(played
        .into_iter()
        .map(|played: Played| played.act)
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
    std::path::absolute(path).map_err(Error::at("find", path.display()))
}

/// Waits for SIGINT or SIGTERM and returns its name. The caller then drops the running demo, which
/// kills its processes.
async fn stopped() -> &'static str {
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
