//! Checks the local daemon, its ports and its contact with the cluster.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use aegis_updates_api::client::{Client, ClientSettings, Endpoint, Error as ClientError};
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::member::Consistency;
use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::nodes::{Node, Nodes};
use aegis_updates_api::plan::PlanNode;
use aegis_updates_api::plans::{CreatePlan, PlanResponse};
use aegis_updates_api::summary::Summary;
use aegis_updates_cluster::advice::wait_reasons::{REMOVED_MEMBER, Wait, WaitKind};
use aegis_updates_host_os::{DEFAULT_SOCKET, proc, shell_quote};
use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::forecast::STRANDED_WRITES;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Kind;

use super::Finding;
use crate::config::{Config, DEFAULT_PATH};
use crate::daemon::clone_check;
use crate::daemon::identity::Identity;
use crate::daemon::systemd_unit::{DaemonUnit, config_flag};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub fn is_daemon_running(config: &Config) -> bool {
    UnixStream::connect(&config.node.control_socket).is_ok()
}

pub(super) fn local_client(config: &Config, consistency: Option<Consistency>) -> Option<Client> {
    local_client_with_token(config, consistency, None)
}

/// With a `token`, the daemon authenticates that instead of the host.
pub(super) fn local_client_with_token(
    config: &Config,
    consistency: Option<Consistency>,
    token: Option<String>,
) -> Option<Client> {
    // A client would retry until its timeout.
    if !is_daemon_running(config) {
        return None;
    }
    let settings = ClientSettings {
        endpoints: vec![Endpoint::ControlSocket(config.node.control_socket.clone())],
        token,
        authority: None,
        timeout: REQUEST_TIMEOUT,
        consistency,
        reason: None,
        request_key: None,
        upload_timeout: None,
    };
    Client::new(settings).ok()
}

/// Asks the local daemon for the other nodes. Returns `None` if it is not running.
pub(super) async fn other_nodes(config: &Config) -> Option<Vec<Node>> {
    let client = local_client(config, Some(Consistency::Local))?;
    let Nodes { mut nodes, .. } = client.nodes().await.ok()?;
    nodes.retain(|node| node.node != config.node.name);
    Some(nodes)
}

/// Whether a plan may be restarting the local database, or is about to. A running daemon that does
/// not respond counts, because a restart's data copy can be what slows it down.
pub async fn is_restarting(config: &Config) -> bool {
    let Some(client) = local_client(config, Some(Consistency::Local)) else {
        return false;
    };
    let is_unanswered = |error: &ClientError| {
        matches!(
            error,
            ClientError::Unreachable { .. } | ClientError::OutcomeUnknown { .. }
        )
    };
    let is_in_restart = |node: &PlanNode| {
        let is_started = |step| !matches!(step, Step::Staging | Step::Rejoining | Step::Soaking);
        node.node == config.node.name && node.step.is_some_and(is_started)
    };
    let cluster = match client.cluster().await {
        Ok(cluster) => cluster,
        Err(error) => return is_unanswered(&error),
    };
    for id in &cluster.live_plans {
        let may_restart = match client.plan(id).await {
            Ok(PlanResponse { plan, .. }) => {
                plan.kind != Kind::Drain && plan.nodes.iter().any(is_in_restart)
            }
            Err(error) => is_unanswered(&error),
        };
        if may_restart {
            return true;
        }
    }
    false
}

/// Asks the cluster whether a drain of this node would leave its clients' writes on another node.
pub(super) async fn check_balancer(config: &Config) -> Option<&'static str> {
    let request = CreatePlan {
        nodes: Some(NodeRef::names([&config.node.name])),
        // The drain is only previewed, so its duration is arbitrary.
        ttl: Some("10m".to_owned()),
        ..CreatePlan::new(Kind::Drain)
    };
    let preview = local_client(config, None)?
        .preview_plan(&request)
        .await
        .ok()?;
    let mut nodes = preview.waves.iter().flatten();
    nodes
        .any(|it| it.forecast.strands_writes)
        .then_some(STRANDED_WRITES)
}

/// Checks that the daemon of a member can start, and will start after a reboot.
pub(super) async fn check_daemon(
    config: &Config,
    path: &Path,
    identity: &Identity,
) -> Option<String> {
    // This host's own daemon still listens at the old address after that key is edited.
    if !is_daemon_running(config)
        && let Err(error) = clone_check::check(config, identity).await
    {
        return Some(error.to_string());
    }
    let unit = DaemonUnit::for_config(path).filter(|unit| !unit.is_enabled())?;
    // A daemon that runs without the unit has another process manager.
    (unit.is_active() || !is_daemon_running(config)).then(|| {
        let name = unit.name();
        format!("it does not start at boot. Run `systemctl enable --now {name}`")
    })
}

/// A stopped daemon is only a warning, because `doctor` also runs between `cluster join` and the
/// first start. A `problem` from `check_daemon` is still a failure.
pub(super) fn stopped_daemon_findings(
    problem: Option<String>,
    start_command: &str,
) -> [Finding; 2] {
    [
        Finding {
            name: "daemon".to_owned(),
            is_warning: problem.is_none(),
            problem: problem.or_else(|| Some(format!("it is not running. Run `{start_command}`"))),
        },
        Finding {
            name: "quorum".to_owned(),
            is_warning: true,
            problem: Some("not checked, because the daemon is not running".to_owned()),
        },
    ]
}

/// Returns what `status` reports about this node, if that needs an operator.
pub(super) async fn check_status(config: &Config) -> Option<String> {
    let summary: Summary = local_client(config, None)?.summary().await.ok()?;
    let mut waits = summary.waits.into_iter();
    Some(
        waits
            .find(|wait| wait.kind == WaitKind::NeedsPerson && wait.is_about(&config.node.name))?
            .detail,
    )
}

/// If the running daemon knows that it was removed from its cluster, returns that and the next steps.
pub async fn check_removal(config: &Config) -> Option<String> {
    let client = local_client(config, Some(Consistency::Local))?;
    describe_removal(&client.summary().await.ok()?.waits)
}

fn describe_removal(waits: &[Wait]) -> Option<String> {
    let removal = waits.iter().find(|wait| wait.code == REMOVED_MEMBER)?;
    let steps = removal
        .help
        .iter()
        .map(|it| format!("{}: `{}`", it.when, it.command));
    Some(format!(
        "{}. Next steps: {}",
        removal.detail,
        Vec::from_iter(steps).join("; ")
    ))
}

/// Asks the local daemon whether it is in contact with a majority.
pub(super) async fn check_quorum(config: &Config, path: &Path) -> Option<String> {
    let client = local_client(config, Some(Consistency::Local))?;
    // Starting the other daemons does not help after a restore or in an upgrade, so report that first.
    let summary: Option<Summary> = client.summary().await.ok();
    let waits = summary.map(|summary| summary.waits).unwrap_or_default();
    if let Some(removal) = describe_removal(&waits) {
        return Some(removal);
    }
    let is_halted = |wait: &Wait| match &*wait.code {
        "history_diverged" | "majority_restored" | "upgrade_unfinished" => true,
        "outdated_member" => wait.subject.as_deref() == Some(config.node.name.as_str()),
        _ => false,
    };
    if let Some(Wait { detail, .. }) = waits.into_iter().find(is_halted) {
        // On a host with several daemons, `status` could reach another one.
        let socket = &config.node.control_socket;
        let endpoint = match socket == Path::new(DEFAULT_SOCKET) {
            true => String::new(),
            false => format!(
                " --endpoint unix:{}",
                shell_quote(&socket.to_string_lossy())
            ),
        };
        return Some(format!("{detail}. Run `aegis-updates status{endpoint}`"));
    }
    let cluster: Cluster = client.cluster().await.ok()?;
    let stale_for = Millis(cluster.stale_ms?);
    (stale_for > RECONNECT_GRACE).then(|| {
        let stale_for = format_duration(stale_for.0);
        if crate::daemon::certificates::is_member_expired(config) {
            return format!(
                "no contact with a majority of the members for {stale_for}, because this member's \
                 certificate has expired. Follow docs/runbooks/no-quorum.md"
            );
        }
        format!(
            "no contact with a majority of the members for {stale_for}. Start the other daemons, \
             which `aegis-updates status` names. If most voters are permanently lost, choose one \
             survivor. If it is this one, stop its daemon and run `aegis-updates cluster recover{}`",
            config_flag(path)
        )
    })
}

/// Checks that `address` can be bound, or is held by this host's own daemon.
pub(super) fn check_port(
    address: SocketAddr,
    config: &Config,
    config_path: &Path,
) -> Option<String> {
    let Err(error) = TcpListener::bind(address) else {
        // A running daemon holds every address that was configured when it started.
        let needs_restart = address.port() != 0 && is_daemon_running(config);
        return needs_restart.then(|| {
            "the running daemon does not listen here. Restart it to apply this key".to_owned()
        });
    };
    // The bind failed, so find out which process holds the port.
    let holder = proc::listening(address.port()).ok()?.pid;
    let program = holder.and_then(proc::executable_path);
    let args = holder.and_then(proc::command_line).unwrap_or_default();
    let is_daemon = args.get(1).is_some_and(|subcommand| subcommand == "serve");
    let holder_config = args.iter().skip_while(|arg| *arg != "--config").nth(1);
    let holder_config = holder_config.map_or(Path::new(DEFAULT_PATH), Path::new);
    // The port is held by the daemon for this configuration.
    if is_daemon
        && (holder_config == config_path || holder_config.file_name() == config_path.file_name())
    {
        return None;
    }
    let holder = program.map_or_else(String::new, |path| format!(", held by {}", path.display()));
    Some(format!("{error}{holder}. Configure a different address"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use aegis_updates_cluster::advice::wait_reasons::removed;

    use super::*;
    use crate::config::example::EXAMPLE;
    use crate::config::load::parse;

    #[tokio::test]
    async fn daemon_that_does_not_respond_may_be_restarting() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = parse(EXAMPLE, "config.toml", Vec::new()).unwrap();
        config.node.control_socket = directory.path().join("control.sock");
        assert!(!is_restarting(&config).await);
        let _listener = UnixListener::bind(&config.node.control_socket).unwrap();
        assert!(is_restarting(&config).await);
    }

    #[test]
    fn removal_is_reported_with_its_steps() {
        let waits = [removed(&"db3".parse().unwrap(), true)];
        let text = describe_removal(&waits).unwrap();
        assert!(text.starts_with("db3 was removed"), "{text}");
        assert!(
            text.contains("cluster join ") && text.contains("node leave"),
            "{text}"
        );
        assert_eq!(describe_removal(&[]), None);
    }

    #[test]
    fn stopped_daemon_is_a_warning_and_hides_no_failure() {
        let start = "systemctl start aegis-updates@db1";
        let [daemon, quorum] = stopped_daemon_findings(None, start);
        assert!(daemon.is_warning && daemon.problem.unwrap().contains(start));
        assert!(quorum.is_warning && quorum.problem.unwrap().starts_with("not checked"));
        let [daemon, _] = stopped_daemon_findings(Some("cloned".to_owned()), start);
        assert!(!daemon.is_warning);
        assert_eq!(daemon.problem.as_deref(), Some("cloned"));
    }
}
