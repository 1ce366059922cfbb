//! Runs a trial: starts binaries one after the other on a copy of the data, in private namespaces,
//! and counts the records that each one finds. This rehearses an update before the live database is
//! touched. It runs in the privileged helper process.
//!
//! The copy is mounted over the real data directory and the network has only a loopback device. A
//! binary therefore runs with its real arguments, and cannot reach peers, clients or live data. The
//! private PID namespace makes the kernel kill it if the helper dies.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use super::copies;
use super::helper::{describe_failure, run_tool, tool_command};
use super::verdict::LiveCounts;
use crate::adapter::Adapter;
use crate::install::Install;
use crate::inventory::Inventory;
use crate::process::ProcessIdentity;
use crate::process::launch::Launch;
use crate::session;
use crate::supervisor::log;

/// A private tmpfs for binaries and logs. A binary must not run from its install path, or the
/// daemon could mistake it for the live database.
const PRIVATE_TMPFS: &str = "/dev/shm";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LOG_LINES: usize = 5;
const LOG_LINE_CHARS: usize = 160;

/// The input of a trial: which data to copy, and which binaries to run on it.
#[derive(Clone, Serialize, Deserialize)]
pub struct Trial {
    pub data_dir: PathBuf,
    /// If set, the source is the copy that was saved for this binary, instead of the live data.
    pub saved: Option<Digest>,
    pub steps: Vec<Step>,
    /// The database's address. It is resolved in advance, because DNS is unreachable in the
    /// sandbox.
    pub address: SocketAddr,
    /// The live database's resident memory, as an estimate of what the trial needs.
    pub memory_bytes: Option<u64>,
    pub start_timeout: Millis,
    pub stop_timeout: Millis,
    /// The daemon that requested the trial. The trial is cancelled if it exits.
    pub daemon: Option<ProcessIdentity>,
}

/// One binary to run in a trial.
#[derive(Clone, Serialize, Deserialize)]
pub struct Step {
    /// A binary, or the directory of a multi-file release.
    pub release: PathBuf,
    pub launch: Launch,
    /// The models (kinds of data, such as `sql`) whose content is hashed as well as counted.
    pub digests: BTreeSet<String>,
}

/// The record counts and content digests that one step found.
#[derive(Debug, Serialize, Deserialize)]
pub struct StepOutput {
    pub inventory: Inventory,
    pub digests: BTreeMap<String, Digest>,
}

/// The output of a trial: the live database's record counts, and those found on the copy.
#[derive(Debug, Serialize, Deserialize)]
pub struct TrialResult {
    pub live: LiveCounts,
    /// The result of each step, up to and including the first that failed.
    pub steps: Vec<Result<StepOutput, String>>,
}

impl TrialResult {
    /// Returns a step's record counts. The error is worded to follow "the database", as in "was not
    /// started".
    pub fn inventory(&self, step: usize) -> Result<&Inventory, &str> {
        match self.steps.get(step) {
            Some(Ok(output)) => Ok(&output.inventory),
            Some(Err(why)) => Err(why),
            None => Err("was not started"),
        }
    }
}

/// Returns the resident memory of a process.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    read_proc_bytes(&format!("/proc/{pid}/status"), "VmRSS:")
}

/// Checks that this host allows the namespaces and mounts that a trial needs.
pub async fn probe() -> Result<(), String> {
    run_tool(unshare().args([
        "sh",
        "-c",
        "ip link set lo up && mount -t tmpfs tmpfs /dev/shm",
    ]))
    .await
}

/// Copies the data, runs this program again inside the namespaces, and removes the copy. Removing
/// the job file cancels the trial.
pub async fn run(trial: &Trial, job_file: &Path, adapter: &Adapter) -> Result<TrialResult, String> {
    let saved_copy = trial.saved.map(|binary| {
        trial
            .data_dir
            .join(copies::DIRECTORY)
            .join(binary.to_string())
    });
    let source = saved_copy.as_ref().unwrap_or(&trial.data_dir);
    // Refuse to run if a second database would not fit in memory.
    let needed_bytes = trial
        .memory_bytes
        .unwrap_or_else(|| copies::data_bytes(source));
    if let Some(available) =
        read_proc_bytes("/proc/meminfo", "MemAvailable:").filter(|free| *free < needed_bytes)
    {
        return Err(format!(
            "it needs {} MiB of memory and {} MiB are available",
            needed_bytes >> 20,
            available >> 20
        ));
    }
    // Count the live records before and after the copy, to tell concurrent writes from data loss.
    let live_inventory = async || {
        if saved_copy.is_none() && adapter.health().await.healthy {
            adapter.inventory().await
        } else {
            Inventory::default()
        }
    };
    let before = live_inventory().await;
    let (_, changing_files) = copies::copy_to_scratch(source, &trial.data_dir)?;
    let after = live_inventory().await;
    // A model (a kind of data, such as `sql`) is torn if its files kept changing during the copy.
    let is_torn = |model: &&String| {
        let files = adapter.model_files(model);
        changing_files
            .iter()
            .any(|path| files.iter().any(|file| path.starts_with(source.join(file))))
    };
    let torn = before.0.keys().filter(is_torn).cloned().collect();
    // Run the steps, unless the job file is removed or the daemon exits first.
    let cancelled = async {
        while job_file.exists() && trial.daemon.is_none_or(ProcessIdentity::is_running) {
            sleep(POLL_INTERVAL * 5).await;
        }
    };
    let steps = tokio::select! {
        steps = enter_namespaces() => steps,
        () = cancelled => Err("it was cancelled".to_owned()),
    };
    // A killed binary can still be writing for a moment.
    if copies::remove_scratch(&trial.data_dir).is_err() {
        sleep(Duration::from_secs(1)).await;
        copies::remove_scratch(&trial.data_dir)?;
    }
    Ok(TrialResult {
        live: LiveCounts {
            before,
            after,
            torn,
        },
        steps: steps?,
    })
}

/// Builds the `unshare` command that creates the private namespaces.
fn unshare() -> Command {
    let mut command = tool_command("unshare");
    if !geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command.args([
        "--mount",
        "--net",
        "--ipc",
        "--pid",
        "--fork",
        "--kill-child",
    ]);
    command
}

/// Runs this program again in the namespaces, where it calls `run_isolated`, and parses its output.
async fn enter_namespaces() -> Result<Vec<Result<StepOutput, String>>, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut command = unshare();
    command
        .arg(program)
        .args(std::env::args_os().skip(1))
        .arg("--isolated");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let mut child = command
        .spawn()
        .map_err(|error| format!("cannot run unshare: {error}"))?;
    // Keep standard input open. The isolated process exits when it closes.
    let _lifeline = child.stdin.take();
    let output = child
        .wait_with_output()
        .await
        .map_err(|error| error.to_string())?;
    serde_json::from_slice(&output.stdout).map_err(|_| describe_failure("the sandbox", &output))
}

/// The first process inside the namespaces. Prints the result of each step as JSON.
pub async fn run_isolated(
    trial: &Trial,
    adapter: &Adapter,
    install: &Install,
) -> Result<(), String> {
    // Outside a new PID namespace, the mounts below would hide the live data from the host.
    if std::process::id() != 1 {
        return Err("--isolated is only valid inside the rehearsal's namespaces".to_owned());
    }
    std::thread::spawn(|| {
        // Standard input closes when the outer helper dies.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        std::process::exit(1);
    });
    isolate(&trial.data_dir).await?;
    let mut results = Vec::new();
    for (index, step) in trial.steps.iter().enumerate() {
        let directory = Path::new(PRIVATE_TMPFS).join(index.to_string());
        let mut child = start(step, &directory, install).await?;
        let mut result = wait_and_count(&mut child, trial, step, adapter).await;
        // The last binary needs no clean stop, because no later step reads its data.
        if result.is_ok() && index + 1 < trial.steps.len() {
            result = stop(&mut child, trial.stop_timeout).await.and(result);
        }
        let has_failed = result.is_err();
        results.push(result.map_err(|why| append_log_tail(why, &directory.join("log"))));
        if has_failed {
            break;
        }
    }
    serde_json::to_writer(std::io::stdout(), &results).map_err(|error| error.to_string())?;
    std::io::Write::flush(&mut std::io::stdout()).map_err(|error| error.to_string())
}

/// Sets up the loopback network, and mounts the copy over the data directory.
async fn isolate(data_dir: &Path) -> Result<(), String> {
    run_tool(tool_command("ip").args(["link", "set", "lo", "up"])).await?;
    // Makes every address local, so the database can bind the one in its arguments.
    run_tool(tool_command("ip").args(["route", "add", "local", "0.0.0.0/0", "dev", "lo"])).await?;
    // The rest is best effort: the host may lack IPv6, or /proc may be read-only.
    let _ = run_tool(tool_command("ip").args(["-6", "route", "add", "local", "::/0", "dev", "lo"]))
        .await;
    let _ = fs::write("/proc/sys/net/ipv6/ip_nonlocal_bind", "1");
    let _ = fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0");
    // If memory runs out, the kernel kills the rehearsal before the live database.
    let _ = fs::write("/proc/self/oom_score_adj", "1000");
    run_tool(
        tool_command("mount")
            .arg("--bind")
            .arg(copies::scratch(data_dir))
            .arg(data_dir),
    )
    .await?;
    run_tool(tool_command("mount").args(["-t", "tmpfs", "tmpfs", PRIVATE_TMPFS])).await
}

/// Places the step's release in `directory` and starts it, with its output in `directory/log`.
async fn start(step: &Step, directory: &Path, install: &Install) -> Result<Child, String> {
    let start_error =
        |error: std::io::Error| format!("cannot start {}: {error}", step.release.display());
    let executable_mode = || Permissions::from_mode(0o755);
    let release = directory.join(install.swap_path().file_name().unwrap_or_default());
    fs::create_dir(directory)
        .and_then(|()| fs::set_permissions(directory, executable_mode()))
        .map_err(start_error)?;
    // A multi-file release is mounted read-only. A single binary is copied.
    if step.release.is_dir() {
        fs::create_dir(&release).map_err(start_error)?;
        run_tool(
            tool_command("mount")
                .args(["--bind", "-o", "ro"])
                .arg(&step.release)
                .arg(&release),
        )
        .await?;
    } else {
        fs::copy(&step.release, &release)
            .and_then(|_| fs::set_permissions(&release, executable_mode()))
            .map_err(start_error)?;
    }
    let log = File::create(directory.join("log")).map_err(start_error)?;
    let launch = &step.launch;
    let mut command = Command::new(install.program_of(&release));
    command
        .args(&launch.arguments)
        .env_clear()
        .envs(&launch.environment)
        .current_dir(&launch.working_dir);
    command
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .stdout(log.try_clone().map_err(start_error)?)
        .stderr(log);
    // Switch to the database's user only outside a user namespace. Such a namespace denies
    // `setgroups` and maps a single user, which is already the database's.
    let has_all_users =
        fs::read_to_string("/proc/self/setgroups").is_ok_and(|mode| mode.trim() == "allow");
    session::set_new_session(
        &mut command,
        launch.limits,
        launch.owner.as_ref().filter(|_| has_all_users),
    );
    session::spawn(&mut command).await.map_err(start_error)
}

/// Waits until the started database is healthy, then counts its records and hashes its content.
async fn wait_and_count(
    child: &mut Child,
    trial: &Trial,
    step: &Step,
    adapter: &Adapter,
) -> Result<StepOutput, String> {
    let mut last_probe = String::new();
    let until_healthy = async {
        loop {
            let health = adapter.health().await;
            if health.healthy {
                break;
            }
            last_probe = health.detail;
            sleep(POLL_INTERVAL).await;
        }
    };
    let wait_result = tokio::select! {
        status = child.wait() => return Err(match status {
            Ok(status) => format!("exited ({status})"),
            Err(error) => format!("was lost: {error}"),
        }),
        wait_result = timeout(trial.start_timeout.as_duration(), until_healthy) => wait_result,
    };
    wait_result.map_err(|_| {
        format!(
            "was not healthy after {} ({last_probe})",
            trial.start_timeout
        )
    })?;
    let inventory = adapter.inventory().await;
    if !inventory.is_usable() {
        let why = inventory.unknown().next().map_or("", |(_, why)| why);
        return Err(format!("reports healthy but serves no data ({why})"));
    }
    let mut digests = BTreeMap::new();
    for model in &step.digests {
        if let Ok(digest) = adapter.content_digest(model, &trial.data_dir).await {
            digests.insert(model.clone(), digest);
        }
    }
    Ok(StepOutput { inventory, digests })
}

/// Stops the database with SIGTERM and waits for it to save its data, which the next step reads.
async fn stop(child: &mut Child, limit: Millis) -> Result<(), String> {
    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
        kill_process(pid, Signal::TERM).map_err(|error| format!("cannot be stopped: {error}"))?;
    }
    let exited = timeout(limit.as_duration(), child.wait()).await;
    exited
        .map(drop)
        .map_err(|_| format!("did not exit within {limit} of SIGTERM"))
}

/// Appends the last lines of the log at `path` to an error message.
fn append_log_tail(why: String, path: &Path) -> String {
    let printable = |line: &String| {
        // Drops colour codes: an escape character starts one and `m` ends it.
        let mut parts = line.split('\u{1b}');
        let first = parts.next().unwrap_or_default();
        let rest = parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text));
        [first]
            .into_iter()
            .chain(rest)
            .flat_map(str::chars)
            .take(LOG_LINE_CHARS)
            .collect::<String>()
    };
    let lines = log::tail(path, LOG_LINES).unwrap_or_default();
    let lines: Vec<_> = lines
        .iter()
        .filter(|line| !line.trim().is_empty())
        .map(printable)
        .collect();
    if lines.is_empty() {
        why
    } else {
        format!("{why}; its last log lines: {}", lines.join(" | "))
    }
}

/// Reads a size from a `/proc` file, in bytes.
fn read_proc_bytes(path: &str, label: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(label))?;
    Some(value.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}
