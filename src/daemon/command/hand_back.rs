//! Runs `hand-back`, with which the package's removal returns every database on this host to its
//! operator. The daemons' state is kept, so that reinstalling the package continues where they stopped.

use std::time::Duration;

use aegis_updates_cli::Exit;
use aegis_updates_cli::output::term::note;
use aegis_updates_server::adopt::{installed_configs, installed_paths};
use aegis_updates_server::doctor::{is_daemon_running, is_restarting};
use aegis_updates_server::leave::{describe_steps, hand_back};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::{fail, read};

const RESTART_WAIT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Lets the running daemons finish a restart. Stopping one now would leave its database down.
pub(crate) async fn await_restarts() -> Exit {
    let configs = installed_configs();
    let is_any_restarting = async || {
        let checks = configs.iter().map(|(_, config)| is_restarting(config));
        join_all(checks).await.contains(&true)
    };
    if !is_any_restarting().await {
        return Exit::Reached;
    }
    note!("Waiting up to two minutes, because a plan may be restarting a database on this host.");
    let deadline = Instant::now() + RESTART_WAIT;
    while is_any_restarting().await {
        if Instant::now() > deadline {
            return fail(
                Exit::Refused,
                "a restart has not finished or a daemon does not respond; the removal continues",
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    Exit::Reached
}

pub(crate) async fn run() -> Exit {
    let (mut steps, mut exit) = (Vec::new(), Exit::Reached);
    for path in installed_paths() {
        let Ok(config) = read(&path) else {
            exit = Exit::Configuration;
            continue;
        };
        let name = &config.node.name;
        if is_daemon_running(&config) {
            exit = fail(
                Exit::Refused,
                format!("the daemon of {name} is still running"),
            );
            continue;
        }
        match hand_back(&config, &path).await {
            Ok(remaining) => steps.extend(remaining),
            Err(why) => {
                let why = why.context(format!("failed to restore the service of {name}"));
                exit = fail(Exit::Refused, why);
            }
        }
    }
    if let Some(text) = describe_steps(&steps) {
        note!("{text}");
    }
    exit
}
