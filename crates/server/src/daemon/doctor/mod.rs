//! Implements `doctor`, which checks this host for problems and suggests a fix for each. It does
//! not change the database or the configuration. Plan previews run some of the same checks.
//!
//! Each check returns `Some` with a message if it finds a problem.

mod admin_token;
mod database;
mod machine;
mod member;
mod replication;
mod split_cluster;

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::member::Consistency;
use aegis_updates_cluster::advice::wait_reasons::WaitKind;
use aegis_updates_host::secrets::remaining_export;
use aegis_updates_host::{CheckFailure, secrets};
use aegis_updates_host_managers::detect_manager;
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::{proc, run_blocking};
use aegis_updates_model::base::address::host_and_port;
use aegis_updates_model::plans::origins::unrestricted_warning;
use futures_util::future::{BoxFuture, join_all};

pub use self::admin_token::{ADMIN_TOKEN_PATH, is_admin_token_valid};
use self::database::{
    check_kill_timeout, check_manager_supported, check_probes, check_process_manager,
    check_programs, check_service_settings,
};
use self::machine::run_host_checks;
pub use self::machine::{check_clock, is_in_daemon_sandbox};
use self::member::{
    check_balancer, check_daemon, check_port, check_quorum, check_status, local_client,
    other_nodes, stopped_daemon_findings,
};
pub use self::member::{check_removal, is_daemon_running, is_restarting};
pub use self::replication::{local_peer_warnings, peer_warnings};
use super::identity::Identity;
use super::{damage, host, login};
use crate::config::Config;
use crate::config::check::check;
use crate::config::database::Adapter;
use crate::config::load::load;

const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of one check. `problem` describes the failure and its fix, and is `None` if the check
/// passed.
pub struct Finding {
    pub name: String,
    pub problem: Option<String>,
    /// Whether the problem leaves the exit status unchanged.
    pub is_warning: bool,
}

/// Runs every check. Some of them block. `start_command` starts this node's daemon.
pub async fn run_checks(config: &Config, path: &Path, start_command: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut report = |report: &str, problem: Option<String>| {
        let report = report.to_owned();
        findings.push(Finding {
            name: report,
            problem,
            is_warning: false,
        });
    };
    // The configuration and the listen addresses.
    let config_problems = check(config).iter().map(ToString::to_string).collect();
    let config_problems = [config_problems, host::problems(config)].concat();
    report(
        "configuration",
        Some(config_problems.join("; ")).filter(|all| !all.is_empty()),
    );
    for (name, address) in [
        ("listen.api", config.listen.api),
        ("listen.members", config.listen.members),
        ("listen.probes", config.listen.probes),
        ("listen.agent_check", config.listen.agent_check),
    ] {
        report(
            &format!("{name} {address}"),
            check_port(address, config, path),
        );
    }
    // The host, and the database's health, replication and login.
    run_host_checks(config, path, &mut report);
    if let Some(problem) = check_programs(config) {
        report("commands", Some(problem));
    }
    let can_test_login = match host::adapter(config).as_deref() {
        Ok(aegis_updates_host_database::Adapter::Http(http)) => {
            report("database", check_probes(http, None).await);
            if let Err(problem) = http.check_supported().await {
                report("database set-up", Some(format!("{problem:#}")));
            }
            if http.probes_peers() {
                for peer in other_nodes(config).await.unwrap_or_default() {
                    let problem = check_probes(http, Some(host_and_port(&peer.address))).await;
                    report(&format!("database of {}", peer.node), problem);
                }
            }
            false
        }
        Ok(adapter) => {
            let sample = adapter.health().await;
            report("database", (!sample.healthy).then_some(sample.detail));
            sample.healthy
        }
        Err(error) => {
            report("database", Some(error.to_string()));
            // The cause can be the credentials file, for which the login check has advice.
            config.database.credentials_file.is_some()
        }
    };
    let mut has_login_failed = false;
    if can_test_login && config.database.adapter == Adapter::Aegis {
        let problem = login::check(config, path).await;
        has_login_failed = problem.is_some();
        report("login", problem);
    }
    let helper = super::data_helper::helper(config, path);
    if let Some(problem) = remaining_export(&helper).await {
        report("carried secrets", Some(problem));
    }
    // A marker file next to the binary names the cluster that manages the database. It must be
    // ours.
    let identity = Identity::load(&config.node.data_dir, &config.node.name);
    let mut unusable: Vec<String> = damage::find_all(config)
        .iter()
        .map(ToString::to_string)
        .collect();
    // Without its identity, this host's own marker would look like that of another cluster.
    let is_cluster_known = unusable.is_empty() || matches!(identity, Ok(Some(_)));
    if let Err(error @ super::identity::Error::Foreign { .. }) = &identity {
        unusable.push(error.to_string());
    }
    report(
        "stored files",
        (!unusable.is_empty()).then(|| unusable.join("; ")),
    );
    report(
        "certificate expiry",
        super::certificates::describe(config, path, WaitKind::NeedsPerson),
    );
    let identity = identity.ok().flatten();
    let cluster = identity.as_ref().map(|identity| identity.cluster.clone());
    let installed = config.database.install();
    let owner = marker::owner(installed.swap_path());
    let owner = owner
        .ok()
        .flatten()
        .filter(|owner| Some(owner) != cluster.as_ref());
    report(
        "ownership",
        owner.map(|owner| {
            if !is_cluster_known {
                return "cannot be checked until the stored files are repaired".to_owned();
            }
            let marker = marker::path(installed.swap_path());
            let marker = marker.display();
            format!(
                "cluster {owner} manages this database. Check that node.data_dir is correct. If that \
                 cluster is gone, delete {marker}"
            )
        }),
    );
    // The process manager must be supported, and must report the database as running.
    let port = host::port(config).unwrap_or_default();
    let pid = proc::find_database(&installed, port);
    let manager_problem = match pid.and_then(check_manager_supported) {
        None => check_process_manager(config, path).await,
        unsupported => unsupported,
    };
    report("process manager", manager_problem);
    if let Some(identity) = &identity {
        let problem = check_daemon(config, path, identity).await;
        if is_daemon_running(config) {
            report("daemon", problem);
            report("quorum", check_quorum(config, path).await);
        } else {
            findings.extend(stopped_daemon_findings(problem, start_command));
        }
    }
    // Never pass a host that `status` flags, whatever the reason.
    let has_passed = findings.iter().all(|finding| finding.problem.is_none());
    if has_passed && let Some(problem) = check_status(config).await {
        findings.push(Finding {
            name: "status".to_owned(),
            problem: Some(problem),
            is_warning: false,
        });
    }
    findings.extend(super::shutdown_export::check(config, path, pid, has_login_failed).await);
    findings.extend(replication::check(config).await);
    if let Some(problem) = secrets::describe_lost(&helper).await {
        findings.push(Finding {
            name: "lost secrets".to_owned(),
            problem: Some(problem),
            is_warning: true,
        });
    }
    findings
}

/// Returns the warnings of `run_checks` about secrets, which need neither a daemon nor a written
/// configuration. `pid` is the database's process.
pub async fn secret_warnings(config: &Config, path: &Path, pid: u32) -> Vec<String> {
    let at_reboot = super::shutdown_export::lasting_problem(config, path, pid).await;
    let lost = secrets::describe_lost(&super::data_helper::helper(config, path)).await;
    at_reboot.into_iter().chain(lost).collect()
}

/// Returns a function that runs the host checks for a plan preview and lists the problems. That
/// function blocks.
pub(crate) fn preview_checks(config: Config, path: PathBuf) -> impl Fn() -> Vec<String> {
    move || {
        let mut problems = Vec::new();
        run_host_checks(&config, &path, |check_name, problem| {
            problems.extend(problem.map(|problem| format!("{check_name}: {problem}")))
        });
        problems
    }
}

/// Returns a function that runs the configured `[checks]` once and lists those that do not pass.
/// It lists nothing while an earlier call is running.
pub(crate) fn configured_checks(path: PathBuf) -> impl Fn() -> BoxFuture<'static, Vec<String>> {
    let lock = Arc::new(tokio::sync::Mutex::new(()));
    move || {
        let (path, guard) = (path.clone(), lock.clone().try_lock_owned());
        Box::pin(async move {
            let loaded = run_blocking(move || load(&path, std::env::vars())).await;
            let (Ok(_guard), Ok(config)) = (guard, loaded) else {
                return Vec::new();
            };
            let runs = config.checks.iter().map(async |(name, check)| {
                let (CheckFailure::Failed(why) | CheckFailure::Unknown(why)) = check
                    .run(config.node.name.as_str(), CHECK_TIMEOUT)
                    .await
                    .err()?;
                Some(format!(
                    "check {name} does not pass with the current release: {why}"
                ))
            });
            join_all(runs).await.into_iter().flatten().collect()
        })
    }
}

/// Returns the risks that are not failures, as a name and a description.
pub async fn warnings(config: &Config, path: &Path) -> Vec<(&'static str, String)> {
    let pid = proc::find_database(
        &config.database.install(),
        host::port(config).unwrap_or_default(),
    );
    let owner = pid
        .and_then(proc::owner_and_file_limit)
        .map(|(owner, _)| owner.user);
    let socket_owner = std::fs::metadata(&config.node.control_socket).map(|socket| socket.uid());
    let daemon_user = socket_owner.unwrap_or_else(|_| rustix::process::geteuid().as_raw());
    let same_user = owner.filter(|owner| [0, daemon_user].contains(owner)).map(|_| {
        "the database runs as root or as the daemon's user, so a release can open the control socket and act as an \
         administrator. Give the database a user of its own"
    });
    let unrestricted = async {
        let client = local_client(config, Some(Consistency::Local))?;
        let cluster: Cluster = client.cluster().await.ok()?;
        let warning = unrestricted_warning(&cluster.settings?.url_allow)?;
        let roots = client.roots().await.ok()?;
        roots.url.is_none().then_some(warning)
    };
    let expiring = super::certificates::describe(config, path, WaitKind::Offer);
    let setup = super::database_setup::warnings(config, pid).await;
    let boot = pid.and_then(|pid| detect_manager(pid).boot_warning());
    let obstacle = match config.database.adapter {
        Adapter::Aegis => {
            aegis_updates_host::find_fence_obstacle(host_and_port(&config.database.address)).await
        }
        Adapter::Http => None,
    };
    let firewall = obstacle.map(|it| format!("plans will be refused, because {it}"));
    let service_settings = check_service_settings(config, path).await;
    let kill_timeout = check_kill_timeout(config, path).await;
    let save_risk = pid.and_then(|pid| host::process_manager(config, path).ok()?.save_risk(pid));
    let save_risk = save_risk.map(|it| it.to_string());
    let in_memory = pid
        .filter(|_| config.database.adapter == Adapter::Aegis)
        .and_then(super::database_setup::memory_warning);
    let saved_token = admin_token::check(config).await;
    let split = split_cluster::check(config).await;
    let warnings = [
        ("separate clusters", split.as_deref()),
        ("balancer", check_balancer(config).await),
        ("firewall", firewall.as_deref()),
        ("data directory", in_memory),
        ("service settings", service_settings.as_deref()),
        ("kill timeout", kill_timeout.as_deref()),
        ("save at stop", save_risk.as_deref()),
        ("start at boot", boot.as_deref()),
        ("certificate renewal", expiring.as_deref()),
        ("admin token", saved_token.as_deref()),
        ("database user", same_user),
        ("release origins", unrestricted.await),
    ];
    warnings
        .into_iter()
        .filter_map(|(name, warning)| Some((name, warning?.to_owned())))
        .chain(
            setup
                .into_iter()
                .map(|warning| ("database set-up", warning)),
        )
        .collect()
}
