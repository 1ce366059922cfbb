//! The host's side of a binary that several nodes share. The `node` crate's `shared_binary` decides what the
//! file holds, and the executor's acts on that.
//!
//! The daemons of one file can belong to different clusters or lack a quorum, so they do not use the
//! Raft log. Each writes a report beside its control socket every second. All functions here block.

pub(crate) mod problem;
pub(crate) mod replace;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aegis_updates_host_managers::{DetectedManager, detect_manager};
use aegis_updates_host_os::{
    JobDocument, ProcessIdentity, files, json_file, proc, resolve_install_path, since_boot_ms,
    write_job_file,
};
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::forecast::HostCaution;
use aegis_updates_node::shared_binary::Sharer;
use serde::{Deserialize, Serialize};

/// A daemon whose report is older does not count as responding.
const REPORT_AGE_MAX_MS: u64 = 15_000;

/// Lists the nodes whose configuration names this node's shared file, including itself.
pub type Neighbors = Arc<dyn Fn() -> Vec<Neighbor> + Send + Sync>;

#[derive(Debug, Clone)]
pub struct Neighbor {
    pub name: NodeName,
    /// `false` for a node that has left its cluster, or has never joined one.
    pub is_member: bool,
    pub port: Option<u16>,
    pub install_path: PathBuf,
    pub report_path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Report {
    daemon: Option<ProcessIdentity>,
    boot_ms: u64,
    sharer: Sharer,
}

impl Neighbor {
    pub(crate) fn publish(&self, sharer: Sharer) -> Result<(), files::Error> {
        let report = Report {
            daemon: ProcessIdentity::from_pid(std::process::id()),
            boot_ms: since_boot_ms(),
            sharer,
        };
        write_job_file(&self.report_path, report)
    }

    /// Returns `None` unless the daemon is running and has reported recently.
    pub(crate) fn report(&self) -> Option<Sharer> {
        let report = json_file::read::<JobDocument<Report>>(&self.report_path);
        let report = report.ok()??.content;
        let age_ms = since_boot_ms().checked_sub(report.boot_ms)?;
        (age_ms < REPORT_AGE_MAX_MS && report.daemon?.is_running()).then_some(report.sharer)
    }
}

/// A database that was started from the shared path, or that will be after it left its cluster.
pub(crate) struct Server<'a> {
    pub pid: u32,
    port: u16,
    pub node: Option<&'a NodeName>,
}

/// Finds those databases. A process that does not listen, such as `--help`, serves no data.
pub(crate) fn servers<'a>(shared: &Path, neighbors: &'a [Neighbor]) -> Vec<Server<'a>> {
    let (members, departed): (Vec<_>, Vec<_>) = neighbors.iter().partition(|it| it.is_member);
    let paths = departed.iter().map(|it| it.install_path.as_path());
    let paths: Vec<_> = paths.chain([shared]).map(resolve_install_path).collect();
    let describe = |pid| {
        let port = proc::listens_elsewhere(pid, 0)?;
        let listens_on = |own| proc::listens_elsewhere(pid, own).is_none();
        let node = members.iter().find(|it| it.port == Some(port));
        let node = node.or_else(|| members.iter().find(|it| it.port.is_some_and(listens_on)));
        let node = node.map(|it| &it.name);
        Some(Server { pid, port, node })
    };
    let pids = proc::processes().into_iter().flatten();
    let pids = pids.filter(|pid| proc::is_executing(*pid, &paths));
    pids.filter_map(describe).collect()
}

/// Names the databases that a restart would upgrade without protection once a roll has replaced the
/// file. A node under systemd is not among them, because its move takes effect at once.
pub fn preview_warning(shared: &Path, neighbors: &[Neighbor]) -> Option<HostCaution> {
    let name = |Server { pid, port, node }| match node {
        None => Some(format!("process {pid} on port {port}")),
        Some(node) => {
            matches!(detect_manager(pid), DetectedManager::Pm2 { .. }).then(|| node.to_string())
        }
    };
    let names: Vec<String> = servers(shared, neighbors)
        .into_iter()
        .filter_map(name)
        .collect();
    (!names.is_empty()).then(|| describe_sharers(shared, &names))
}

fn describe_sharers(shared: &Path, names: &[String]) -> HostCaution {
    HostCaution::SharedBinary(format!(
        "an upgrade also replaces {}. If a database that still starts from that file then crashes, or is rebooted \
         or restarted by hand, it gets the new release without data checks. This applies to {}",
        shared.display(),
        names.join(", ")
    ))
}
