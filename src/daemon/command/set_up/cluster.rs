//! Makes the daemons on this host running members of one cluster.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_api::client::Client;
use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_api::tokens::CreateJoinToken;
use aegis_updates_cli::Exit;
use aegis_updates_cli::output::term::note;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_host_os::files;
use aegis_updates_model::access::secret::JoinTicket;
use aegis_updates_server::config::database::Adapter;
use aegis_updates_server::doctor::ADMIN_TOKEN_PATH;
use aegis_updates_server::{adopt, bootstrap};
use tokio::time::{Instant, sleep};

use super::text;
use crate::daemon::command::local_daemon::{
    self, Daemon, POLL_INTERVAL, REPEAT, TIMEOUT, poll, report,
};
use crate::daemon::command::{fail, fail_storage, report_bootstrap_error};

/// How long a join is retried, and how long the leader may take to contact a new member.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a client of the first member, or else of the daemon that will become one first.
pub(crate) fn connect<'a>(daemons: impl IntoIterator<Item = &'a Daemon>) -> Result<Client, Exit> {
    let first = daemons.into_iter().min_by_key(|it| it.cluster.is_none());
    local_daemon::connect(&first.ok_or(Exit::Internal)?.config)
}

/// Returns this host's members if none of `daemons` is one, as when their databases are stopped. New
/// nodes join them, because a second cluster could take nodes down at the same time as the first.
pub(crate) fn other_members(daemons: &[Daemon]) -> Result<Vec<Daemon>, Exit> {
    let mut members = Vec::new();
    if daemons.iter().all(|it| it.cluster.is_none()) {
        for (path, config) in adopt::installed_configs() {
            if config.database.adapter == Adapter::Aegis {
                members.push(Daemon::load(&path)?);
            }
        }
    }
    members.retain(|it| it.cluster.is_some());
    Ok(members)
}

/// Makes every daemon a running member. If this host has none yet, the first joins with `ticket`, or
/// else creates the cluster. Returns whether anything changed.
pub(crate) async fn form(
    daemons: &[Daemon],
    other_members: &[Daemon],
    ticket: Option<&JoinTicket>,
    client: &Client,
) -> Result<bool, Exit> {
    let all = || daemons.iter().chain(other_members);
    let clusters = BTreeSet::from_iter(all().filter_map(|it| it.cluster.as_deref()));
    if clusters.len() > 1 {
        let clusters = Vec::from_iter(clusters).join(", ");
        let message = format!(
            "the nodes on this host belong to different clusters ({clusters}), which `--set-up` cannot merge"
        );
        return Err(fail(Exit::Refused, message));
    }
    let (members, others): (Vec<_>, Vec<_>) = all().partition(|it| it.cluster.is_some());
    let mut changed = !others.is_empty();
    // A join needs a quorum of the existing members.
    for member in &members {
        changed |= member.start()?;
    }
    for (index, daemon) in others.iter().enumerate() {
        match ticket {
            _ if index > 0 || !members.is_empty() => {
                wait_for_cluster(client).await?;
                join(daemon, async || create_ticket(client).await).await?;
            }
            Some(ticket) => join(daemon, async || Ok(ticket.clone())).await?,
            None => create_cluster(daemon)?,
        }
        daemon.start()?;
    }
    for daemon in daemons {
        files::remove_durably(&join_token_path(daemon)).map_err(fail_storage)?;
        wait_for_contact(daemon).await?;
    }
    wait_for_cluster(client).await?;
    Ok(changed)
}

fn create_cluster(daemon: &Daemon) -> Result<(), Exit> {
    let formed = bootstrap::init(&daemon.config, None).map_err(report_bootstrap_error)?;
    save_token(Path::new(ADMIN_TOKEN_PATH), formed.token.reveal())?;
    note!("Created cluster {}.", formed.identity.cluster);
    Ok(())
}

pub(crate) async fn create_ticket(client: &Client) -> Result<JoinTicket, Exit> {
    let request = CreateJoinToken {
        ttl: None,
        reusable: false,
    };
    loop {
        let token = client.create_join_token(&request).await.map_err(report)?;
        // A request that the client had to repeat returns no secret.
        if let Some(secret) = token.secret {
            let malformed = |_| fail(Exit::Internal, "the daemon returned a malformed join token");
            return secret.parse().map_err(malformed);
        }
    }
}

/// The cluster recognizes an interrupted join only by its token, so that is stored until the end.
fn join_token_path(daemon: &Daemon) -> PathBuf {
    daemon.path.with_extension("join-token")
}

/// Completes an interrupted join, or else joins with a new ticket.
async fn join(
    daemon: &Daemon,
    new_ticket: impl AsyncFnOnce() -> Result<JoinTicket, Exit>,
) -> Result<(), Exit> {
    let path = join_token_path(daemon);
    let stored = files::read_text(&path).ok().and_then(|it| it.parse().ok());
    if let Some(stored) = stored
        && bootstrap::join(&daemon.config, &stored).await.is_ok()
    {
        return Ok(());
    }
    let ticket = new_ticket().await?;
    save_token(&path, &ticket.reveal())?;
    let deadline = Instant::now() + JOIN_TIMEOUT;
    loop {
        let error = match bootstrap::join(&daemon.config, &ticket).await {
            Ok(_) => return Ok(()),
            Err(error) => error,
        };
        match error {
            bootstrap::Error::Unreachable(_) if Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            bootstrap::Error::Unreachable(why) => {
                return Err(fail(
                    Exit::Unavailable,
                    text::unreachable(&ticket.peer, &why),
                ));
            }
            bootstrap::Error::Refused(Refusal::BadJoinToken) => {
                files::remove_durably(&path).map_err(fail_storage)?;
                return Err(fail(Exit::Refused, text::BAD_TOKEN));
            }
            bootstrap::Error::Refused(Refusal::NameTaken { node }) => {
                return Err(fail(Exit::Refused, text::name_taken(&node, &daemon.path)));
            }
            error => return Err(report_bootstrap_error(error)),
        }
    }
}

fn save_token(path: &Path, token: &str) -> Result<(), Exit> {
    files::write_durably(path, format!("{token}\n").as_bytes(), 0o600).map_err(fail_storage)
}

/// A join needs only an outgoing connection, but the leader must connect back to send the state.
async fn wait_for_contact(daemon: &Daemon) -> Result<(), Exit> {
    let name = &daemon.config.node.name;
    let has_state = |it: &Summary| it.nodes.iter().any(|it| it.node == *name);
    let client = local_daemon::connect(&daemon.config)?;
    if has_state(&poll(&client, JOIN_TIMEOUT, has_state).await?) {
        return Ok(());
    }
    let address = daemon.config.listen.members_address();
    let message = format!(
        "{name} has joined, but the cluster has not reached it. Every other host must be able to connect to \
         {address}, which a firewall may block. {REPEAT}"
    );
    Err(fail(Exit::Unavailable, message))
}

/// Waits until the cluster exists and has a leader. A new daemon responds before that.
pub(crate) async fn wait_for_cluster(client: &Client) -> Result<Summary, Exit> {
    let has_leader = |it: &Summary| !it.nodes.is_empty() && it.verdict != Verdict::NoQuorum;
    poll(client, TIMEOUT, has_leader).await
}

/// Waits until every daemon has reported and the membership has stopped changing.
pub(crate) async fn wait_until_started(client: &Client) -> Result<Summary, Exit> {
    let has_started = |summary: &Summary| {
        let mut nodes = summary.nodes.iter();
        nodes.all(|node| node.in_balancer.is_some() || node.marked_down)
            && !matches!(summary.verdict, Verdict::Starting | Verdict::NoQuorum)
    };
    poll(client, TIMEOUT, has_started).await
}
