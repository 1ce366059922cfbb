//! Runs `adopt --set-up`, which turns the databases on this host into a cluster that is ready for a
//! roll. It restarts no database.
//!
//! Each step reads what is already done from the files and the cluster, so repeating the command
//! continues an interrupted run.

mod cluster;
mod private_copy;
mod text;

use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;

use aegis_updates_api::summary::Verdict;
use aegis_updates_cli::commands::status;
use aegis_updates_cli::output::term::{self, note};
use aegis_updates_cli::{Exit, Globals, output};
use aegis_updates_server::daemon::adopt::{self, AdoptOptions, Adoption, GeneratedConfig};
use aegis_updates_server::daemon::systemd_unit::DaemonUnit;
use anyhow::{Context as _, anyhow, bail};
use serde_json::json;

use self::cluster::Daemon;
use super::doctor::{self, Status};
use super::host_setup::{refuse_overwrite, web_page, write_drop_in};
use super::login::{self, Mode};
use super::{fail, fail_storage};

const LOCK_PATH: &str = "/run/aegis-updates.set-up.lock";

pub async fn run(options: &AdoptOptions, globals: &Globals) -> Result<(), Exit> {
    let _lock = lock().map_err(|message| fail(Exit::Refused, message))?;
    let Adoption {
        configs,
        left_out,
        warnings,
        exports_at_shutdown,
        ..
    } = adopt::adopt(options).map_err(|message| fail(Exit::Refused, message))?;
    refuse_overwrite(&configs)?;
    if configs
        .iter()
        .any(|it| DaemonUnit::for_config(&it.path).is_none())
    {
        return Err(fail(Exit::Refused, text::NO_UNITS));
    }
    let nodes: Vec<_> = configs.iter().map(|config| &config.node).collect();
    // An added node is described alone.
    let has_new = configs.iter().any(|it| !it.is_adopted);
    let described = || configs.iter().filter(|it| !has_new || !it.is_adopted);
    let new_nodes = Vec::from_iter(described().map(|it| &it.node));
    let is_addition = new_nodes.len() < nodes.len();
    note!(
        "{}",
        text::plan(
            &new_nodes,
            &left_out,
            is_addition,
            exports_at_shutdown && has_new
        )
    );
    for line in BTreeSet::from_iter(described().flat_map(|config| &config.install_note)) {
        note!("{line}");
    }
    for warning in &warnings {
        note!("warning: {warning}");
    }
    aegis_updates_cli::ask(globals.yes, "Continue?").map_err(|failure| failure.report())?;

    let (mut daemons, mut changed) = (Vec::new(), false);
    for generated in &configs {
        changed |= private_copy::provide(generated).await?;
    }
    for generated in &configs {
        if !generated.is_adopted {
            generated.write().map_err(fail_storage)?;
        }
        changed |= login::set_up(generated, Mode::after_confirmation(globals)).await;
        daemons.push(prepare(generated).await?);
    }
    check_new_nodes(&daemons).await?;
    let others = cluster::other_members(&daemons)?;
    let client = cluster::connect(daemons.iter().chain(&others))?;
    changed |= cluster::form(&daemons, &others, &client).await?;
    let summary = cluster::wait_until_started(&client).await?;

    if !changed {
        note!("no change: already set up");
    }
    term::remark(&format!(
        "\n{}\n",
        status::screen(&summary, false).join("\n").trim_end()
    ));
    if let Some(daemon) = daemons.iter().min_by_key(|it| it.config.listen.api.port())
        && !is_addition
    {
        note!("The web page is at {}", web_page(&daemon.config));
    }
    if matches!(
        summary.verdict,
        Verdict::Attention | Verdict::Starting | Verdict::NoQuorum
    ) {
        return Err(fail(Exit::NeedsOperator, text::NOT_READY));
    }
    if !is_addition || new_nodes.iter().any(|it| it.data_dir.is_none()) {
        note!("{}", text::next_steps(&nodes, summary.nodes.len()));
    }
    let paths: Vec<_> = configs.iter().map(|config| &config.path).collect();
    let result = json!({ "changed": changed, "configs": paths, "cluster": summary.cluster });
    output::print_for_programs(globals.output, &result);
    Ok(())
}

/// Keeps two runs from creating a cluster each.
fn lock() -> anyhow::Result<File> {
    if !rustix::process::geteuid().is_root() {
        bail!("`--set-up` needs root. Run `sudo aegis-updates adopt --set-up`");
    }
    let file = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(LOCK_PATH)
        .with_context(|| format!("failed to create {LOCK_PATH}"))?;
    file.try_lock()
        .map_err(|_| anyhow!("another `aegis-updates adopt --set-up` is running"))?;
    Ok(file)
}

/// Creates the other files that a configured daemon needs for its first start.
async fn prepare(generated: &GeneratedConfig) -> Result<Daemon, Exit> {
    let daemon = Daemon::load(&generated.path)?;
    let copied = generated.node.copy_binary(&daemon.config).await;
    copied.map_err(|message| fail(Exit::Storage, message))?;
    if daemon.cluster.is_none() {
        write_drop_in(&generated.path)?;
    }
    Ok(daemon)
}

/// Runs the checks of `doctor` for the nodes that are not members yet.
async fn check_new_nodes(daemons: &[Daemon]) -> Result<(), Exit> {
    let (mut warnings, mut failures) = (BTreeSet::new(), String::new());
    for daemon in daemons.iter().filter(|daemon| daemon.cluster.is_none()) {
        for check in doctor::diagnose(&daemon.config, &daemon.path).await.checks {
            let Some(message) = check.message else {
                continue;
            };
            // The members on one host share its clock.
            if check.status == Status::Fail && check.name != "clock" {
                failures += &format!("{}: {}: {message}\n", daemon.path.display(), check.name);
            } else {
                warnings.insert(message);
            }
        }
    }
    warnings.iter().for_each(|text| note!("warning: {text}"));
    if failures.is_empty() {
        return Ok(());
    }
    let message = format!("these checks failed:\n{failures}{}", text::REPEAT);
    Err(fail(Exit::Configuration, message))
}
