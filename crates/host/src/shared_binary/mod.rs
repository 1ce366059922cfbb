//! Finds the nodes and processes on this host that use the same binary file (the *shared file*), and lets
//! their daemons tell each other which binary each node runs.
//!
//! Several nodes on one host can be configured to start from the shared file. To update them one at a
//! time, a plan moves each node to a *private copy* of the binary.
//!
//! The operator's own configuration still names the shared file, so a start by hand may use it. To keep
//! such a start from running an older binary on newer data, the daemons replace the shared file with the
//! highest version that any of its nodes runs. The `node` crate's `shared_binary` chooses that version, and
//! `executor::shared_binary` acts on the choice. The submodule `replace` writes the file, and `problem`
//! explains to an operator why it could not be written.
//!
//! The daemons that share a file can belong to different clusters or lack a quorum, so they do not use the
//! Raft log. Instead, each writes a *report* of its node's binaries (`Sharer`) to its own report file every
//! second, and reads the others' files. All functions here block.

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

/// A report of this age or older is ignored, because its daemon may be hung.
const REPORT_AGE_MAX_MS: u64 = 15_000;

/// Lists the nodes whose configuration names this node's shared file, including itself.
pub type Neighbors = Arc<dyn Fn() -> Vec<Neighbor> + Send + Sync>;

/// A node on this host whose configuration names the shared file.
#[derive(Debug, Clone)]
pub struct Neighbor {
    pub name: NodeName,
    /// `false` for a node that has left its cluster, or has never joined one.
    pub is_member: bool,
    /// The database's port.
    pub port: Option<u16>,
    /// The node's private copy of the binary.
    pub install_path: PathBuf,
    pub report_path: PathBuf,
}

/// The content of a report file.
#[derive(Serialize, Deserialize)]
struct Report {
    daemon: Option<ProcessIdentity>,
    /// When the report was written, in milliseconds since the boot.
    boot_ms: u64,
    sharer: Sharer,
}

impl Neighbor {
    /// Writes this node's report. Only its own daemon may call this.
    pub(crate) fn publish(&self, sharer: Sharer) -> Result<(), files::Error> {
        let report = Report {
            daemon: ProcessIdentity::from_pid(std::process::id()),
            boot_ms: since_boot_ms(),
            sharer,
        };
        write_job_file(&self.report_path, report)
    }

    /// Reads this node's report. Returns `None` unless its daemon is running and has reported
    /// recently.
    pub(crate) fn report(&self) -> Option<Sharer> {
        let report = json_file::read::<JobDocument<Report>>(&self.report_path);
        let report = report.ok()??.content;
        let age_ms = since_boot_ms().checked_sub(report.boot_ms)?;
        (age_ms < REPORT_AGE_MAX_MS && report.daemon?.is_running()).then_some(report.sharer)
    }
}

/// A running database that depends on the shared file. It was started from that file, or from the
/// private copy of a node that has left its cluster and will start from the shared file next.
pub(crate) struct Server<'a> {
    pub pid: u32,
    port: u16,
    /// The cluster member that this database belongs to, if any.
    pub node: Option<&'a NodeName>,
}

/// Finds the running databases that depend on the file `shared`, and matches each to a cluster member by
/// its port. It ignores a process that listens on no port, such as a run with `--help`.
pub(crate) fn servers<'a>(shared: &Path, neighbors: &'a [Neighbor]) -> Vec<Server<'a>> {
    let (members, departed): (Vec<_>, Vec<_>) = neighbors.iter().partition(|it| it.is_member);
    let paths = departed.iter().map(|it| it.install_path.as_path());
    let paths: Vec<_> = paths.chain([shared]).map(resolve_install_path).collect();
    let describe = |pid| {
        // `listens_elsewhere(pid, port)` returns `None` if the process listens on `port`, and otherwise one
        // of the process's ports, if it has any. Nothing listens on port 0, so this call finds a port.
        let port = proc::listens_elsewhere(pid, 0)?;
        // A process can listen on several ports. If `port` matches no member, try each member's port.
        let listens_on = |node_port| proc::listens_elsewhere(pid, node_port).is_none();
        let node = members.iter().find(|it| it.port == Some(port));
        let node = node.or_else(|| members.iter().find(|it| it.port.is_some_and(listens_on)));
        let node = node.map(|it| &it.name);
        Some(Server { pid, port, node })
    };
    let pids = proc::processes().into_iter().flatten();
    let pids = pids.filter(|pid| proc::is_executing(*pid, &paths));
    pids.filter_map(describe).collect()
}

/// Returns a warning for a plan's preview, or `None` if no database is at risk.
///
/// A roll replaces the shared file. A database that then restarts from that file gets the new release
/// without data checks. The warning names the two kinds of database to which that can happen:
///
/// - A process that belongs to no cluster member.
/// - A member under PM2, because PM2 keeps starting the shared file until the plan restarts that node.
///
/// A member under systemd is safe. The plan points its unit at the private copy, and systemd uses that path
/// from the next start on.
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
