//! What `status` reports about a shared file: the file, the danger and the remedy.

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
    /// The node was started from the shared file, which was older than its private copy.
    OlderStart,
    /// An upgrade by hand has reached other nodes, but this one has moved.
    Overridden,
    /// This node has returned to `version`, of which `source` is a copy, but `nodes` have not.
    HeldBack {
        nodes: Vec<String>,
        version: String,
        source: PathBuf,
    },
    /// This node has been rolled back, but the file cannot follow without that node's daemon.
    AwaitsDaemon(NodeName),
    /// The file should hold `version`, of which `source` is a copy.
    Differs {
        version: String,
        source: PathBuf,
        cause: Cause,
    },
}

#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Cause {
    #[error(transparent)]
    Obstacle(Obstacle),
    #[error("this node's private copy is outdated until its database runs")]
    StaleCopy,
    #[error("this host has no verified copy of that release")]
    NoRelease,
    #[error(transparent)]
    NotMoved(DataError),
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

    pub(crate) fn describe(&self, shared: &Path) -> String {
        let quote = |path: &Path| shell_quote(&path.to_string_lossy());
        let attributes = shared.metadata().map_or_else(
            |_| String::new(),
            |it| {
                format!(
                    " -o {} -g {} -m {:o}",
                    it.uid(),
                    it.gid(),
                    it.mode() & 0o777
                )
            },
        );
        let shared = quote(shared);
        let roll = format!("`aegis-updates roll VERSION --file {shared}`");
        let (version, source, cause) = match self {
            Self::Differs {
                version,
                source,
                cause,
            } => (version, source, cause),
            Self::HeldBack {
                nodes,
                version,
                source,
            } => {
                return format!(
                    "the shared binary {shared} stays on the newer release for {}, so a start from the ecosystem file would \
                     undo this node's rollback. To change it back, run `aegis-updates roll {} --file {} --allow-downgrade --nodes {}`",
                    format_names(nodes),
                    shell_quote(version),
                    quote(source),
                    nodes.join(",")
                );
            }
            Self::AwaitsDaemon(node) => {
                return format!(
                    "the shared binary {shared} stays on the newer release, because {}. A start from the ecosystem file \
                     would undo this node's rollback. Start or upgrade that daemon",
                    Obstacle::Unresponsive(node.clone())
                );
            }
            Self::OlderStart => {
                return format!(
                    "the database was started from the shared binary {shared}, which may be older than its data. The next \
                 plan that restarts the node moves it back to its private copy"
                );
            }
            Self::Overridden => {
                return format!(
                    "the shared binary {shared} was replaced, but this node starts its private copy. To install that \
                 binary here too, run {roll}"
                );
            }
        };
        let copy = format!("`install -T{attributes} {} {shared}`", quote(source));
        let remedy = match cause {
            Cause::Obstacle(Obstacle::OperatorsBinary) => format!(
                "Nodes that have moved to their private copies ignore it. To install it, run {roll}. To discard it, run {copy}"
            ),
            Cause::Obstacle(Obstacle::Unresponsive(_)) => "Start or upgrade that daemon".to_owned(),
            Cause::Obstacle(Obstacle::Quarantined) => {
                "Run `aegis-updates rollback`, or roll a corrected release".to_owned()
            }
            Cause::Obstacle(Obstacle::RunByOther) => {
                format!("Once that database no longer needs the file, run {copy}")
            }
            Cause::StaleCopy | Cause::NotMoved(_) => {
                "It is replaced once you have corrected that".to_owned()
            }
            _ => format!("Correct that, or run {copy}"),
        };
        format!(
            "the shared binary {shared} is not {version}, the highest version that its nodes run: {cause}. A start from \
             that file has no data checks, and can lose data. {remedy}"
        )
    }
}
