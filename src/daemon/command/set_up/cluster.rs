//! Forms and arms a cluster of the daemons on this host.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_api::client::{self, Client, Endpoint, Settings};
use aegis_updates_api::summary::{Summary, Verdict};
use aegis_updates_api::tokens::CreateJoinToken;
use aegis_updates_cli::Exit;
use aegis_updates_cli::exit::Failure;
use aegis_updates_cli::output::term::note;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_host::storage::files;
use aegis_updates_server::config::Config;
use aegis_updates_server::config::database::Adapter;
use aegis_updates_server::daemon::doctor::is_daemon_running;
use aegis_updates_server::daemon::systemd_unit::DaemonUnit;
use aegis_updates_server::daemon::{Identity, adopt, bootstrap};
use tokio::time::{Instant, sleep};

use super::text::{NO_UNITS, REPEAT};
use crate::daemon::command::{
    fail, fail_storage, read_valid_config, report_bootstrap_error, ticket,
};

const ADMIN_TOKEN_PATH: &str = "/etc/aegis-updates/admin.token";
/// How long each step waits for the daemons.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A configured daemon, which need not be running.
pub struct Daemon {
    pub path: PathBuf,
    pub config: Config,
    pub unit: DaemonUnit,
    /// The cluster that it belonged to before this run.
    pub cluster: Option<String>,
}

/// Returns a client of the first member, or else of the daemon that will create the cluster. It
/// ignores the operator's context, which can name another cluster.
pub fn connect<'a>(daemons: impl IntoIterator<Item = &'a Daemon>) -> Result<Client, Exit> {
    let first = daemons
        .into_iter()
        .min_by_key(|daemon| daemon.cluster.is_none());
    let socket = first.map(|daemon| daemon.config.node.control_socket.clone());
    let settings = Settings {
        endpoints: socket.map(Endpoint::ControlSocket).into_iter().collect(),
        token: None,
        authority: None,
        timeout: TIMEOUT,
        consistency: None,
        reason: None,
        request_key: None,
    };
    Client::new(settings).map_err(report)
}

/// Returns this host's members if none of `daemons` is one, as when their databases are stopped. New
/// nodes join them, because a second cluster could take nodes down at the same time as the first.
pub fn other_members(daemons: &[Daemon]) -> Result<Vec<Daemon>, Exit> {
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

/// Makes every daemon a running and armed member. Returns whether anything changed.
pub async fn form(
    daemons: &[Daemon],
    other_members: &[Daemon],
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
    if changed && !members.is_empty() && !Path::new(ADMIN_TOKEN_PATH).exists() {
        note!(
            "If you have no admin token for the web page, run `aegis-updates token create --role admin`."
        );
    }
    for (index, daemon) in others.iter().enumerate() {
        if index == 0 && members.is_empty() {
            daemon.create_cluster()?;
        } else {
            daemon.join(client).await?;
        }
        daemon.start()?;
    }
    wait_for_cluster(client).await?;
    for daemon in daemons {
        files::remove_durably(&daemon.join_token_path()).map_err(fail_storage)?;
        let armed = client.arm_node(daemon.config.node.name.as_str()).await;
        changed |= armed.map_err(report)?.changed;
    }
    Ok(changed)
}

impl Daemon {
    pub fn load(path: &Path) -> Result<Self, Exit> {
        let config = read_valid_config(path).ok_or(Exit::Configuration)?;
        let identity = Identity::load(&config.node.data_dir, &config.node.name)
            .map_err(|error| fail(Exit::Storage, error))?;
        Ok(Self {
            path: path.to_owned(),
            config,
            unit: DaemonUnit::for_config(path).ok_or_else(|| fail(Exit::Refused, NO_UNITS))?,
            cluster: identity.map(|identity| identity.cluster),
        })
    }

    fn create_cluster(&self) -> Result<(), Exit> {
        let mut config = self.config.clone();
        config.cluster.url_allow = vec!["upload://".to_owned()];
        let formed = bootstrap::init(&config, None).map_err(report_bootstrap_error)?;
        save_token(Path::new(ADMIN_TOKEN_PATH), formed.token.reveal())?;
        let cluster = formed.identity.cluster;
        note!("Created cluster {cluster}. The web page's admin token is in {ADMIN_TOKEN_PATH}.");
        Ok(())
    }

    /// The cluster recognizes an interrupted join only by its token, so that is stored until the end.
    fn join_token_path(&self) -> PathBuf {
        self.path.with_extension("join-token")
    }

    async fn join(&self, client: &Client) -> Result<(), Exit> {
        wait_for_cluster(client).await?;
        let (path, deadline) = (self.join_token_path(), Instant::now() + TIMEOUT);
        let mut is_token_new = false;
        loop {
            if !path.exists() {
                let request = CreateJoinToken {
                    ttl: None,
                    reusable: false,
                };
                let token = client.create_join_token(&request).await.map_err(report)?;
                // A request that the client had to repeat returns no secret.
                let Some(secret) = token.secret else { continue };
                save_token(&path, &secret)?;
                is_token_new = true;
            }
            match bootstrap::join(&self.config, &ticket(&path)?).await {
                Ok(_) => return Ok(()),
                Err(bootstrap::Error::Refused(Refusal::BadJoinToken)) if !is_token_new => {
                    files::remove_durably(&path).map_err(fail_storage)?;
                }
                Err(bootstrap::Error::Unreachable(_)) if Instant::now() < deadline => {
                    sleep(POLL_INTERVAL).await;
                }
                Err(bootstrap::Error::Refused(Refusal::NameTaken { node })) => {
                    let message = format!(
                        "the cluster already has a member {node}. If an interrupted run left it, run \
                         `aegis-updates cluster remove {node}`, and repeat this command"
                    );
                    return Err(fail(Exit::Refused, message));
                }
                Err(error) => return Err(report_bootstrap_error(error)),
            }
        }
    }

    /// Enables and starts the unit. Returns whether that was necessary.
    pub fn start(&self) -> Result<bool, Exit> {
        // A daemon that runs without the unit has another process manager.
        if is_daemon_running(&self.config) && (self.unit.is_enabled() || !self.unit.is_active()) {
            return Ok(false);
        }
        let name = self.unit.name();
        if !self.unit.enable_and_start() {
            let message = format!(
                "failed to start {name}; `systemctl status {name}` shows the cause. {REPEAT}"
            );
            return Err(fail(Exit::Unavailable, message));
        }
        Ok(true)
    }
}

fn save_token(path: &Path, token: &str) -> Result<(), Exit> {
    files::write_durably(path, format!("{token}\n").as_bytes(), 0o600).map_err(fail_storage)
}

/// Waits until the cluster exists and has a leader. A new daemon responds before that.
pub async fn wait_for_cluster(client: &Client) -> Result<Summary, Exit> {
    poll(client, |it| {
        !it.nodes.is_empty() && it.verdict != Verdict::NoQuorum
    })
    .await
}

/// Waits until every daemon has reported and the membership has stopped changing.
pub async fn wait_until_started(client: &Client) -> Result<Summary, Exit> {
    poll(client, |summary| {
        summary.nodes.iter().all(|node| node.in_balancer.is_some())
            && !matches!(summary.verdict, Verdict::Starting | Verdict::NoQuorum)
    })
    .await
}

/// Returns the first summary that satisfies `is_done`, or the last one at the timeout.
async fn poll(client: &Client, is_done: fn(&Summary) -> bool) -> Result<Summary, Exit> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let summary = client.summary().await;
        if summary.as_ref().is_ok_and(is_done) || Instant::now() >= deadline {
            return summary.map_err(report);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn report(error: client::Error) -> Exit {
    Failure::Client(error).report()
}
