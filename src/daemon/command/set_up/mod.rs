//! Runs `adopt --set-up`, which makes the databases on this host members of a cluster that is ready
//! for a roll. It restarts no database.
//!
//! Each step reads what is already done from the files and the cluster, so repeating the command
//! continues an interrupted run.

mod checks;
mod cluster;
mod hosts;
mod private_copy;
mod text;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{IsTerminal as _, stderr, stdin};
use std::os::unix::fs::OpenOptionsExt as _;

use aegis_updates_api::client::Client;
use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_cli::output::status;
use aegis_updates_cli::output::term::{self, note};
use aegis_updates_cli::{Exit, Globals, output};
use aegis_updates_model::access::secret::JoinTicket;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_server::adopt::{AdoptOptions, Adoption, GeneratedConfig, OtherHost};
use aegis_updates_server::config::Config;
use aegis_updates_server::config::check::host_is_local;
use aegis_updates_server::config::database::Adapter;
use aegis_updates_server::doctor::{ADMIN_TOKEN_PATH, check_removal, is_admin_token_valid};
use aegis_updates_server::{DaemonUnit, Identity, adopt, is_export_pending};
use anyhow::{Context as _, anyhow, bail};
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::hosts::Members;
use self::text::Role;
use super::host_setup::{refuse_overwrite, web_page, write_drop_in};
use super::local_daemon::{Daemon, NO_UNITS, POLL_INTERVAL, TIMEOUT, report};
use super::login::{self, Mode};
use super::{fail, fail_storage, prompt};

const LOCK_PATH: &str = "/run/aegis-updates.set-up.lock";

pub(crate) async fn run(options: &AdoptOptions, globals: &Globals) -> Result<(), Exit> {
    let _lock = lock().map_err(|message| fail(Exit::Refused, message))?;
    prompt::explain_interruption();
    let adoption = adopt::adopt(options).map_err(|message| fail(Exit::Refused, message))?;
    let (configs, other_hosts) = (&adoption.configs, &adoption.other_hosts);
    refuse_overwrite(configs)?;
    if configs
        .iter()
        .any(|it| DaemonUnit::for_config(&it.path).is_none())
    {
        return Err(fail(Exit::Refused, NO_UNITS));
    }
    for generated in configs.iter().filter(|it| it.is_adopted) {
        let config = checks::load(generated)?;
        if check_removal(&config).await.is_some() {
            return Err(fail(Exit::Refused, text::removed(&config.node.name)));
        }
    }
    let role = match options.join {
        _ if has_member() => Role::Member,
        true => Role::Joiner,
        false if other_hosts.is_empty() => Role::OnlyHost,
        false => Role::FirstHost,
    };
    if role == Role::FirstHost {
        hosts::refuse_second_cluster(other_hosts).await?;
    }
    if role == Role::Joiner {
        configs.iter().try_for_each(require_reachable)?;
    }
    let joins = role == Role::Joiner;
    // The operator arrives with the token, and the other question would show it if it were pasted there.
    let mut ticket = (joins && stdin().is_terminal())
        .then(|| read_ticket(globals))
        .transpose()?;
    let mode = Mode::after_confirmation(globals);
    let mut shown = describe(&adoption, role, mode).await?;
    aegis_updates_cli::ask(globals.yes, "Continue?").map_err(|failure| failure.report())?;
    if joins && ticket.is_none() {
        ticket = Some(read_ticket(globals)?);
    }

    let (mut daemons, mut changed) = (Vec::new(), false);
    for generated in configs {
        changed |= private_copy::provide(generated).await?;
    }
    for generated in configs {
        changed |= configure(generated, mode).await?;
        daemons.push(prepare(generated).await?);
    }
    checks::require_passed(&daemons, &mut shown).await?;
    let others = cluster::other_members(&daemons)?;
    let client = cluster::connect(daemons.iter().chain(&others))?;
    changed |= cluster::form(&daemons, &others, ticket.as_ref(), &client).await?;
    if !options.join {
        hosts::refuse_split(other_hosts, &client).await?;
    }
    let members = Members::read(&client).await?;
    if options.join && !members.spans_hosts() {
        return Err(fail(Exit::Refused, text::HAS_OWN_CLUSTER));
    }
    let own = Vec::from_iter(daemons.iter().map(|it| &it.config.node.name));
    for node in members.to_arm(&own, !other_hosts.is_empty(), options.join) {
        changed |= client
            .arm_node(node.as_str())
            .await
            .map_err(report)?
            .changed;
    }
    let summary = cluster::wait_until_started(&client).await?;
    // A removed daemon that was stopped could not report that before the question.
    let is_listed = |name: &NodeName| summary.nodes.iter().any(|it| it.node == *name);
    if let Some(name) = own.iter().find(|name| !is_listed(name))
        && summary.verdict != Verdict::NoQuorum
    {
        return Err(fail(Exit::Refused, text::removed(name)));
    }
    if !changed {
        note!("no change: already set up");
    }
    checks::warn_of_peers(&daemons, &shown).await;
    require_ready(&summary)?;
    wait_for_exports(&daemons).await?;

    print_web_page(&daemons).await;
    let missing = members.missing(other_hosts);
    if missing.is_empty() {
        let nodes = Vec::from_iter(configs.iter().map(|it| &it.node));
        note!("{}", text::first_roll(&nodes, summary.nodes.len()));
    } else if options.join {
        note!("{}", text::remaining_hosts(&missing));
    } else {
        print_tokens(&client, &missing, members.spans_hosts()).await?;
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

fn has_member() -> bool {
    let installed = adopt::installed_configs();
    installed
        .iter()
        .any(|(_, it)| it.database.adapter == Adapter::Aegis && is_member(it))
}

fn is_member(config: &Config) -> bool {
    !matches!(
        Identity::load(&config.node.data_dir, &config.node.name),
        Ok(None)
    )
}

/// A configuration from an earlier set-up of one host is not rewritten.
fn require_reachable(generated: &GeneratedConfig) -> Result<(), Exit> {
    let config = checks::load(generated)?;
    if host_is_local(&config.listen.members_address()) {
        return Err(fail(Exit::Configuration, text::on_loopback(generated)));
    }
    Ok(())
}

/// Prints the nodes, the steps and the warnings. Returns the warnings of `doctor`.
async fn describe(adoption: &Adoption, role: Role, mode: Mode) -> Result<BTreeSet<String>, Exit> {
    // An added node is described alone.
    let has_new = adoption.configs.iter().any(|it| !it.is_adopted);
    let configs = adoption.configs.iter();
    let described = Vec::from_iter(configs.filter(|it| !has_new || !it.is_adopted));
    note!("{}", text::plan(adoption, &described, role));
    for line in BTreeSet::from_iter(described.iter().flat_map(|it| &it.install_note)) {
        note!("{line}");
    }
    for warning in &adoption.warnings {
        note!("warning: {warning}");
    }
    if matches!(role, Role::OnlyHost | Role::FirstHost) {
        note!("warning: {}", text::HEALTH_CHECKS);
    }
    // An interrupted run can leave a node that is adopted, but has not joined.
    let mut checked = Vec::new();
    for generated in &adoption.configs {
        if !has_new || !generated.is_adopted || !is_member(&checks::load(generated)?) {
            checked.push(generated);
        }
    }
    let mut shown = checks::warn(&checked, mode).await?;
    if role != Role::Joiner && adoption.other_hosts.is_empty() {
        shown.extend(checks::warn_of_local_peers(&adoption.configs).await?);
    }
    Ok(shown)
}

/// A join token gives root on every host, so it is never an argument and is never shown.
fn read_ticket(globals: &Globals) -> Result<JoinTicket, Exit> {
    let text = match prompt::hidden_line("Join token (not shown): ") {
        None if globals.yes => prompt::line(""),
        typed => typed,
    };
    let ticket = text.unwrap_or_default().parse();
    ticket.map_err(|_| fail(Exit::Usage, text::MALFORMED_TOKEN))
}

/// Writes the configuration and the login, and restarts a daemon that runs with an earlier
/// configuration. Returns whether anything changed.
async fn configure(generated: &GeneratedConfig, mode: Mode) -> Result<bool, Exit> {
    if !generated.is_adopted {
        generated.write().map_err(fail_storage)?;
    }
    let before = Daemon::load(&generated.path)?;
    let has_new_login = login::set_up(generated, mode, before.unit.is_active()).await;
    // An operator may have turned the export on without restarting the daemon.
    let after = Daemon::load(&generated.path)?;
    let is_outdated = is_export_pending(&after.config)
        || after.config.database.credentials_file != before.config.database.credentials_file;
    if is_outdated && after.unit.is_active() {
        after.unit.stop();
        after.start()?;
    }
    Ok(has_new_login)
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

/// Prints the status, in full only if it needs attention.
fn require_ready(summary: &Summary) -> Result<(), Exit> {
    let screen = status::screen(summary, false);
    if matches!(
        summary.verdict,
        Verdict::Attention | Verdict::Starting | Verdict::NoQuorum
    ) {
        term::remark(screen.join("\n").trim_end());
        return Err(fail(Exit::NeedsOperator, text::NOT_READY));
    }
    screen.iter().take(1).for_each(|line| term::remark(line));
    Ok(())
}

/// Waits until a restart by hand keeps the secrets, because a script may restart the database next.
async fn wait_for_exports(daemons: &[Daemon]) -> Result<(), Exit> {
    let deadline = Instant::now() + TIMEOUT;
    // A daemon under another process manager cannot make the export, which `doctor` reports.
    let is_pending = |it: &&Daemon| is_export_pending(&it.config) && it.unit.is_active();
    while let Some(daemon) = daemons.iter().find(is_pending) {
        if Instant::now() > deadline {
            let (name, unit) = (&daemon.config.node.name, daemon.unit.name());
            let message = format!(
                "the cluster is set up, but a reboot would not keep the secrets of {name} yet. \
                 `journalctl -u {unit}` shows the cause"
            );
            return Err(fail(Exit::NeedsOperator, message));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn print_web_page(daemons: &[Daemon]) {
    let Some(daemon) = daemons.iter().min_by_key(|it| it.config.listen.api.port()) else {
        return;
    };
    let address = web_page(&daemon.config);
    let mut has_token = false;
    for daemon in daemons {
        has_token |= is_admin_token_valid(&daemon.config).await == Some(true);
    }
    match has_token {
        true => note!("The web page is at {address}, and its token is in {ADMIN_TOKEN_PATH}."),
        false => note!(
            "The web page is at {address}. For a token, run `aegis-updates token create --role admin`."
        ),
    }
}

/// Prints tokens only to a terminal, because other output ends up in logs.
async fn print_tokens(client: &Client, hosts: &[&OtherHost], is_armed: bool) -> Result<(), Exit> {
    if stderr().is_terminal() {
        note!("{}", text::TOKENS_FOLLOW);
        for host in hosts {
            let ticket = cluster::create_ticket(client).await?;
            term::remark(&format!("  {}: {}", host.name, ticket.reveal()));
        }
    } else {
        note!("{}", text::join_without_terminal(hosts));
    }
    if !is_armed {
        note!("{}", text::IF_NO_HOST_JOINS);
    }
    Ok(())
}
