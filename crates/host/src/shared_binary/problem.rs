//! The problems that `status` reports about a binary file that several nodes of one host share.
//! Each message names the file, the danger and the remedy.
//!
//! To update such nodes one at a time, a plan gives each a *private copy* of the binary, and *moves* the
//! node to it: the process manager is told to start that copy. The operator's own configuration, such as a
//! PM2 ecosystem file, still names the shared file, so a node can be started from that file again. The
//! daemons therefore keep the shared file on the highest version that its nodes run. A problem means that
//! a node runs, or could be started on, the wrong version.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::shell_quote;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::fleet::problem::ProblemKind;
use aegis_updates_node::shared_binary::Obstacle;

#[derive(Debug, Clone)]
pub(crate) enum Problem {
    /// The node was started from the shared file, and runs an older version than a plan has installed in
    /// its private copy.
    OlderStart,
    /// An operator has upgraded the shared file by hand, but this node starts its private copy.
    Overridden,
    /// This node has been rolled back to `version`, but the shared file stays on the newer release
    /// because `nodes` still run that release. `source` is the path of a binary of `version`.
    HeldBack {
        nodes: Vec<String>,
        version: String,
        source: PathBuf,
    },
    /// This node has been rolled back, but the shared file cannot be changed back while the named
    /// node's daemon does not respond, because that node may still need the newer release.
    AwaitsDaemon(NodeName),
    /// The shared file should hold `version`, but `cause` prevents its replacement. `source` is the
    /// path of a binary of `version`.
    Differs {
        version: String,
        source: PathBuf,
        cause: Cause,
    },
}

/// Why the shared file has not been replaced.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Cause {
    /// The daemons must leave the file alone, for example because an operator has put another binary there,
    /// or because another database runs it.
    #[error(transparent)]
    Obstacle(Obstacle),
    /// This node cannot move to its private copy yet, because that copy differs from the binary that the
    /// node now uses.
    #[error("this node's private copy is outdated until its database runs")]
    StaleCopy,
    #[error("this host has no verified copy of that release")]
    NoRelease,
    /// This node could not be moved to its private copy. The move must come first, or replacing the shared
    /// file would change the binary that this node starts.
    #[error(transparent)]
    NotMoved(DataError),
    /// Writing the file failed.
    #[error(transparent)]
    NotReplaced(DataError),
}

impl Problem {
    pub(crate) const fn kind(&self) -> ProblemKind {
        match self {
            Self::HeldBack { .. } => ProblemKind::SharedBinaryHeldBack,
            _ => ProblemKind::Other,
        }
    }

    /// Returns the message for the shared file at `path`.
    pub(crate) fn describe(&self, path: &Path) -> String {
        let shared = quote(path);
        match self {
            Self::OlderStart => format!(
                "the database was started from the shared binary {shared}, which may be older than its data. The next \
                 plan that restarts the node moves it back to its private copy"
            ),
            Self::Overridden => format!(
                "the shared binary {shared} was replaced, but this node starts its private copy. To install that \
                 binary here too, run {}",
                roll_command(path)
            ),
            Self::HeldBack {
                nodes,
                version,
                source,
            } => format!(
                "the shared binary {shared} stays on the newer release for {}, so a start from the ecosystem file would \
                 undo this node's rollback. To change it back, run `aegis-updates roll {} --file {} --allow-downgrade --nodes {}`",
                format_names(nodes),
                shell_quote(version),
                quote(source),
                nodes.join(",")
            ),
            Self::AwaitsDaemon(node) => format!(
                "the shared binary {shared} stays on the newer release, because {}. A start from the ecosystem file \
                 would undo this node's rollback. Start or upgrade that daemon",
                Obstacle::Unresponsive(node.clone())
            ),
            Self::Differs {
                version,
                source,
                cause,
            } => format!(
                "the shared binary {shared} is not {version}, the highest version that its nodes run: {cause}. A start from \
                 that file has no data checks, and can lose data. {}",
                cause.remedy(path, source)
            ),
        }
    }
}

impl Cause {
    /// Returns what an operator can do. `source` is a copy of the binary that belongs in `shared`.
    fn remedy(&self, shared: &Path, source: &Path) -> String {
        let copy = copy_command(source, shared);
        match self {
            Self::Obstacle(Obstacle::OperatorsBinary) => format!(
                "Nodes that have moved to their private copies ignore it. To install it, run {}. To discard it, run {copy}",
                roll_command(shared)
            ),
            Self::Obstacle(Obstacle::Unresponsive(_)) => "Start or upgrade that daemon".to_owned(),
            Self::Obstacle(Obstacle::Quarantined) => {
                "Run `aegis-updates rollback`, or roll a corrected release".to_owned()
            }
            Self::Obstacle(Obstacle::RunByOther) => {
                format!("Once that database no longer needs the file, run {copy}")
            }
            Self::StaleCopy | Self::NotMoved(_) => {
                "It is replaced once you have corrected that".to_owned()
            }
            _ => format!("Correct that, or run {copy}"),
        }
    }
}

/// Returns the command that updates the nodes to the binary in the shared file.
fn roll_command(shared: &Path) -> String {
    format!("`aegis-updates roll VERSION --file {}`", quote(shared))
}

/// Returns the command that overwrites the shared file with `source`, and keeps its owner and mode.
fn copy_command(source: &Path, shared: &Path) -> String {
    let attributes = match shared.metadata() {
        Ok(it) => format!(
            " -o {} -g {} -m {:o}",
            it.uid(),
            it.gid(),
            it.mode() & 0o777
        ),
        Err(_) => String::new(),
    };
    format!(
        "`install -T{attributes} {} {}`",
        quote(source),
        quote(shared)
    )
}

fn quote(path: &Path) -> String {
    shell_quote(&path.to_string_lossy())
}
