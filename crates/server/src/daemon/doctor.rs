//! Implements `doctor`, which checks this host for problems and suggests a fix for each. It does
//! not change the database or the configuration. Plan previews run some of the same checks.
//!
//! Each check returns `Some` with a message if it finds a problem.

use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::client::{Client, Endpoint, Settings};
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::member::Consistency;
use aegis_updates_api::nodes::{Node, Nodes};
use aegis_updates_api::releases::Releases;
use aegis_updates_api::summary::Summary;
use aegis_updates_core::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_core::base::address::host_and_port;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::limits::RECONNECT_GRACE;
use aegis_updates_core::plans::origins::unrestricted_warning;
use aegis_updates_host::adapter;
use aegis_updates_host::availability::checks::CheckFailure;
use aegis_updates_host::binary::archive::release_dirs;
use aegis_updates_host::binary::{free_space, require_writable};
use aegis_updates_host::installation::install::Install;
use aegis_updates_host::installation::marker;
use aegis_updates_host::process::detect::{DetectedManager, detect_manager};
use aegis_updates_host::process::subprocess;
use aegis_updates_host::process::systemd::{shell_quote, unit_of};
use aegis_updates_host::process::{pm2_shell_command, proc};
use aegis_updates_host::storage::files;
use futures_util::future::{BoxFuture, join_all};
use rustix::fs::StatVfsMountFlags;

use super::data_directory::DataDirectory;
use super::identity::Identity;
use super::systemd_unit::DaemonUnit;
use super::{clone_check, damage, host, login};
use crate::config::check::{check, host_is_local};
use crate::config::database::{Adapter, Manager};
use crate::config::load::load;
use crate::config::{Config, DEFAULT_PATH, Listen};

/// The minimum free space for the Raft log, releases and backups.
const FREE_BYTES_MIN: u64 = 1 << 30;

const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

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
        Ok(adapter::Adapter::Http(http)) => {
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
    if can_test_login && config.database.adapter == Adapter::Aegis {
        report("login", login::check(config, path).await);
    }
    let helper = super::data_helper::helper(config, path);
    if let Some(problem) = aegis_updates_host::protection::remaining_export(&helper).await {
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
            report("quorum", check_quorum(config).await);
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
    findings
}

/// A stopped daemon is only a warning, because `doctor` also runs between `cluster join` and the
/// first start. A `problem` from `check_daemon` is still a failure.
fn stopped_daemon_findings(problem: Option<String>, start_command: &str) -> [Finding; 2] {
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

/// Checks that the programs of hooks and commands exist. They change the database, so none is run.
fn check_programs(config: &Config) -> Option<String> {
    let mut problems = match host::adapter(config).as_deref() {
        Ok(adapter::Adapter::Http(http)) => http.missing_programs(),
        _ => Vec::new(),
    };
    let mut look_up = |key: &str, argv: &[String]| {
        problems.extend(subprocess::program_error(argv).map(|why| format!("{key}: {why}")));
    };
    let hooks = &config.hooks;
    look_up("hooks.after_drain", &hooks.after_drain);
    look_up("hooks.stop", &hooks.stop);
    look_up("hooks.after_start", &hooks.after_start);
    look_up("hooks.after_undrain", &hooks.after_undrain);
    look_up("hooks.restore", &hooks.restore);
    for (name, hook) in &hooks.named {
        look_up(&format!("hooks.named.{name}.before"), &hook.before);
        look_up(&format!("hooks.named.{name}.after"), &hook.after);
    }
    if let Some(commands) = &config.database.commands {
        look_up("database.commands.start", &commands.start);
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Runs every read-only probe on this host's database, or on the one at `remote`.
async fn check_probes(http: &adapter::Http, remote: Option<&str>) -> Option<String> {
    let problems = http.diagnose(remote).await.into_iter();
    let problems: Vec<String> = problems.map(|(key, why)| format!("{key}: {why}")).collect();
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Asks the local daemon for the other nodes. Returns `None` if it is not running.
async fn other_nodes(config: &Config) -> Option<Vec<Node>> {
    let client = local_client(config, Some(Consistency::Local))?;
    let Nodes { mut nodes, .. } = client.nodes().await.ok()?;
    nodes.retain(|node| node.node != config.node.name);
    Some(nodes)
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
            let loaded = files::run_blocking(move || load(&path, std::env::vars())).await;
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
        let releases: Releases = client.releases().await.ok()?;
        releases.url.is_none().then_some(warning)
    };
    let expiring = super::certificates::describe(config, path, WaitKind::Offer);
    let setup = super::database_setup::warnings(config, pid).await;
    let vault = super::database_setup::vault_warning(config, pid).await;
    let warnings = [
        ("vault", vault.as_deref()),
        ("certificate renewal", expiring.as_deref()),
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

/// Runs the checks for problems that can arise while the daemon is running and that health samples
/// do not show.
fn run_host_checks(config: &Config, path: &Path, mut report: impl FnMut(&str, Option<String>)) {
    report("configuration permissions", check_config_permissions(path));
    report(&member_address_label(config), check_member_address(config));
    if let Some(unit) = DaemonUnit::for_config(path).filter(|_| is_in_daemon_sandbox()) {
        report("sandbox", check_sandbox(config, &unit));
    }
    report("binary", check_binary_not_shared(config));
    let dirs = DataDirectory::of(config);
    let installed = config.database.install();
    let install_dir = files::parent(installed.swap_path());
    report(
        &format!("install directory {}", install_dir.display()),
        check_writable(install_dir).or_else(|| check_release_link(&installed)),
    );
    report(
        &format!("disk space in {}", dirs.data_dir.display()),
        check_disk_space(&dirs.data_dir),
    );
    let needs_clock = needs_synchronized_clock(&config.listen);
    report("clock", needs_clock.then(check_clock).flatten());
}

/// Members that reach each other only on loopback are on one machine, and share its clock.
fn needs_synchronized_clock(listen: &Listen) -> bool {
    !listen.members.ip().is_loopback() || listen.members_advertised.is_some()
}

/// Returns whether this process is the daemon under its unit, or a `doctor` in the same sandbox.
pub fn is_in_daemon_sandbox() -> bool {
    let group = proc::control_group(std::process::id()).unwrap_or_default();
    unit_of(&group).is_some_and(|unit| unit.starts_with("aegis-updates"))
}

/// Checks that the unit's sandbox lets the daemon reach the directories that it needs.
fn check_sandbox(config: &Config, unit: &DaemonUnit) -> Option<String> {
    let database = &config.database;
    let install_dir = files::parent(database.install().swap_path()).to_owned();
    let data_dir = config
        .node
        .data_dir
        .ancestors()
        .find(|path| path.exists())
        .map(Path::to_owned);
    let mut written = [Some(install_dir), data_dir, database.data()]
        .into_iter()
        .flatten();
    let unwritable = written.find(|directory| require_writable(directory).is_err());
    let hidden = database.pm2_home.clone().filter(|home| !home.exists());
    let (directory, name) = (unwritable.or(hidden)?, unit.name());
    let command = unit.fix_command(config)?;
    Some(format!(
        "the sandbox of {name}.service blocks access to {}. Run `{command}`",
        directory.display()
    ))
}

fn check_binary_not_shared(config: &Config) -> Option<String> {
    let install = config.database.install();
    // Several nodes may have the shared path, which a bind mount gives even to a private copy.
    let own = install.program().canonicalize().ok();
    let pid = proc::find_database(&install, host::port(config)?).filter(|pid| {
        config.database.shared_path.is_none() || proc::executable_path(*pid) == own
    })?;
    let other = *proc::others_running_same_binary(pid).first()?;
    Some(format!(
        "the database shares {} with process {other}, so an update would change both. Run `aegis-updates adopt` for \
         the commands that give each node its own binary",
        config.database.install_path.display()
    ))
}

/// Checks that the daemon of a member can start, and will start after a reboot.
async fn check_daemon(config: &Config, path: &Path, identity: &Identity) -> Option<String> {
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

pub fn is_daemon_running(config: &Config) -> bool {
    UnixStream::connect(&config.node.control_socket).is_ok()
}

/// Returns what `status` reports about this node, if that needs an operator.
async fn check_status(config: &Config) -> Option<String> {
    let summary: Summary = local_client(config, None)?.summary().await.ok()?;
    let mut waits = summary.waits.into_iter();
    let is_about_node = |wait: &Wait| wait.subject.as_deref() == Some(config.node.name.as_str());
    Some(
        waits
            .find(|wait| wait.kind == WaitKind::NeedsPerson && is_about_node(wait))?
            .detail,
    )
}

fn local_client(config: &Config, consistency: Option<Consistency>) -> Option<Client> {
    // A client would retry until its timeout.
    if !is_daemon_running(config) {
        return None;
    }
    let settings = Settings {
        endpoints: vec![Endpoint::ControlSocket(config.node.control_socket.clone())],
        token: None,
        authority: None,
        timeout: REQUEST_TIMEOUT,
        consistency,
        reason: None,
        request_key: None,
    };
    Client::new(settings).ok()
}

/// If releases are installed as directories behind a symlink, checks that link's layout.
fn check_release_link(installed: &Install) -> Option<String> {
    installed.link()?;
    let root = release_dirs::root(installed);
    root.err().map(|error| error.to_string())
}

/// Checks that other users cannot modify the configuration, which specifies commands that run with
/// the daemon's privileges.
fn check_config_permissions(path: &Path) -> Option<String> {
    let file = std::fs::metadata(path).ok()?;
    let (owner, mode) = (file.uid(), file.mode());
    let is_trusted_owner = owner == 0 || owner == rustix::process::geteuid().as_raw();
    // 0o022 is write permission for the group and for others.
    (mode & 0o022 != 0 || !is_trusted_owner).then(|| {
        let path = path.display();
        format!("other users can modify {path}, which specifies commands that the daemon runs. Run `chown root {path}; chmod go-w {path}`")
    })
}

/// Queries an external process manager the same way as the daemon. The built-in supervisor is
/// skipped, because the daemon starts it.
async fn check_process_manager(config: &Config, path: &Path) -> Option<String> {
    config
        .database
        .manager
        .filter(|configured| *configured != Manager::Own)?;
    let manager = match host::process_manager(config, path) {
        Ok(manager) => manager,
        Err(error) => return Some(error.to_string()),
    };
    match manager.find_process().await {
        Err(error) => Some(error.to_string()),
        Ok(Some(_)) => {
            let status = manager.manager_status().await;
            status.drift.or(status.problem)
        }
        Ok(None) => {
            let unit = shell_quote(config.database.unit.as_deref().unwrap_or("NAME"));
            let (start, log) = match config.database.manager {
                Some(Manager::Systemd) => {
                    ("systemctl start".to_owned(), "journalctl -u".to_owned())
                }
                Some(Manager::Pm2) => {
                    let home = config.database.pm2_home.as_deref();
                    let pm2 = home.map_or_else(|| "pm2".to_owned(), pm2_shell_command);
                    (format!("{pm2} start"), format!("{pm2} logs"))
                }
                _ => return Some("the database is not running".to_owned()),
            };
            Some(if manager.manager_status().await.stopped_by_operator {
                format!(
                    "the database was stopped outside aegis-updates. Start it with `{start} {unit}`"
                )
            } else {
                format!("the database is not running. Run `{log} {unit}` to find the cause")
            })
        }
    }
}

/// Asks the local daemon whether it is in contact with a majority.
async fn check_quorum(config: &Config) -> Option<String> {
    let client = local_client(config, Some(Consistency::Local))?;
    // Starting the other daemons does not help after a restore, so report that cause first.
    let summary: Option<Summary> = client.summary().await.ok();
    let waits = summary.map(|summary| summary.waits).unwrap_or_default();
    let is_halted = |wait: &Wait| match &*wait.code {
        "history_diverged" | "majority_restored" => true,
        "outdated_member" => wait.subject.as_deref() == Some(config.node.name.as_str()),
        _ => false,
    };
    if let Some(Wait { detail, .. }) = waits.into_iter().find(is_halted) {
        return Some(format!("{detail}. Run `aegis-updates status`"));
    }
    let cluster: Cluster = client.cluster().await.ok()?;
    let stale_for = Millis(cluster.stale_ms?);
    (stale_for > RECONNECT_GRACE).then(|| {
        if super::certificates::is_member_expired(config) {
            return format!(
                "no contact with a majority of the members for {stale_for}, because this member's \
                 certificate has expired. Follow docs/runbooks/no-quorum.md"
            );
        }
        format!(
            "no contact with a majority of the members for {stale_for}. Start the daemons on the other \
             hosts. If most hosts are permanently lost, stop this daemon and run \
             `aegis-updates cluster recover`"
        )
    })
}

/// Returns the label of the member address check.
fn member_address_label(config: &Config) -> String {
    let members = config.listen.members_address();
    if host_is_local(&members) {
        format!("member address {members} (single-host cluster only)")
    } else {
        "member address".to_owned()
    }
}

/// Checks that other hosts can reach the daemon if they can reach the database.
fn check_member_address(config: &Config) -> Option<String> {
    let members = config.listen.members_address();
    let is_remote = !host_is_local(&config.database.address);
    (is_remote && host_is_local(&members)).then(|| {
        format!("other hosts cannot reach this daemon at {members}. Set listen.members to an address that they can reach")
    })
}

/// Checks that `address` can be bound, or is held by this host's own daemon.
fn check_port(address: SocketAddr, config: &Config, config_path: &Path) -> Option<String> {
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

fn check_writable(directory: &Path) -> Option<String> {
    let error = require_writable(directory).err()?;
    Some(format!(
        "{error}. Releases cannot be installed. Run as root, or mount the directory read-write"
    ))
}

fn check_disk_space(directory: &Path) -> Option<String> {
    let existing = directory.ancestors().find(|path| path.exists())?;
    let mount = rustix::fs::statvfs(existing).ok()?;
    if mount.f_flag.contains(StatVfsMountFlags::NOEXEC) {
        return Some("the file system is mounted noexec, so releases cannot be tested there. Set node.data_dir to a directory on another file system".to_owned());
    }
    let free = free_space(existing).ok()?.bytes;
    (free < FREE_BYTES_MIN)
        .then(|| format!("only {} MiB free. At least 1 GiB is needed", free >> 20))
}

/// Checks that the clock is synchronized. Passes if `timedatectl` is unavailable.
fn check_clock() -> Option<String> {
    let mut command = std::process::Command::new("timedatectl");
    let output = command
        .args(["show", "--property", "NTPSynchronized", "--value"])
        .output();
    let output = String::from_utf8(output.ok()?.stdout).ok()?;
    let problem = "the system clock is not synchronized, and members must agree on the time. Run `timedatectl set-ntp true`";
    (output.trim() == "no").then(|| problem.to_owned())
}

fn check_manager_supported(pid: u32) -> Option<String> {
    match detect_manager(pid) {
        DetectedManager::Other { program } => Some(format!(
            "the database is managed by `{program}`. Set database.manager = \"command\" and configure database.commands"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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

    #[test]
    fn members_on_loopback_need_no_synchronized_clock() {
        for (members, advertised, expected) in [
            ("127.0.0.1:7461", None, false),
            ("[::1]:7461", None, false),
            ("127.0.0.1:7461", Some("db1:7461"), true),
            ("0.0.0.0:7461", None, true),
            ("192.0.2.1:7461", None, true),
        ] {
            let listen = Listen {
                members: members.parse().unwrap(),
                members_advertised: advertised.map(str::to_owned),
                ..Listen::default()
            };
            assert_eq!(needs_synchronized_clock(&listen), expected, "{listen:?}");
        }
    }
}
