//! Decides which binary belongs in a file that several nodes of one host were started from.
//!
//! Updates move each node to a *private copy* of the binary, so that the nodes can be updated one at a
//! time. But the operator's configuration (a PM2 ecosystem file or a systemd unit) still names the
//! *shared file*, and a start by hand may use it. That file therefore holds the highest version that any
//! of its nodes runs, so that such a start never puts an older binary on newer data.
//!
//! Every second, each node's daemon publishes a `Sharer` report, reads those of the others, and calls
//! `decide`. Throughout this module, "the file" is the shared file, and the parameter `file` is the digest
//! of its current content. The file *follows* a binary by being replaced with it.
//!
//! For example, db1 and db2 share a file that holds 0.2.6. When db1 is about to start 0.3.0, that becomes
//! its `settled` binary, and the file follows. If db1 rolls back, 0.3.0 becomes its `rejected` binary. The
//! file then returns to 0.2.6, unless db2 has settled on 0.3.0 in the meantime.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_model::plans::version::{is_below, parse_reported};
use serde::{Deserialize, Serialize};

/// What one daemon has learned about its node and the file. It survives a reboot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The binary that the node's data needs. It is the one that the node last ran outside an update, or a
    /// newer one that an update has started.
    pub settled: Option<Binary>,
    /// The binary from which the node was rolled back or downgraded, if that was the node's last change of
    /// binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Digest>,
    /// The binary that the file held when its content was last recognized as a node's binary. If the file
    /// holds neither this binary nor one that a node needs, an operator has replaced the file.
    pub followed: Option<Binary>,
    /// The digest of every binary that `followed` has named. A daemon may refill the file from a node's
    /// backup of a previous binary only if that binary is listed here. Any other backup may come from a
    /// file that the database's user could change, and the other nodes must not run it.
    pub held: BTreeSet<Digest>,
    /// The file's content when it was last run by a database that aegis-updates does not manage. That
    /// database's data may need this version, so no daemon puts an older one in the file.
    pub run_by_other: Option<Binary>,
}

/// What a daemon reports to the others that share the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sharer {
    pub history: History,
    /// The running binary. It can differ from `History::settled`, for example during an update.
    pub running: Option<Digest>,
    /// The target of the update or rollback that the node is in.
    pub updating_to: Option<Digest>,
    /// The node does not block a replacement of the file. Normally this means that the node has *moved*:
    /// its process manager's saved configuration names the private copy, so a replacement does not change
    /// which binary the node starts after a reboot.
    ///
    /// As an exception, this is also set for a PM2 node that still runs the shared file while no plan is
    /// active. PM2 would restart that file after a crash, so its saved configuration is left to name the
    /// same file.
    pub has_moved: bool,
    #[serde(default)]
    pub access: Access,
    /// The node's cluster has an active plan, which may still change its binary.
    #[serde(default)]
    pub is_in_plan: bool,
}

/// How the operator's configuration of a node reaches the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Access {
    /// A start from the configuration runs the shared file itself, as with PM2.
    #[default]
    Direct,
    /// The systemd unit mounts the private copy over the file's path, so the unit never starts the shared
    /// file.
    Covered,
    /// Like `Covered`, and the unit reaches the file through a symbolic link, as in `current/bin/db`.
    /// The file is then part of one release's directory.
    CoveredBehindLink,
}

/// The nodes that share one file, each with its daemon's report, or `None` if that daemon does not respond.
pub type Sharers = [(NodeName, Option<Sharer>)];

/// What to do about the shared file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The file stays as it is, and there is nothing to report.
    Keep,
    /// The file must change, but some node has not moved to its private copy yet (`Sharer::has_moved`).
    AwaitMoves,
    /// The file is to be replaced with this binary.
    Replace(Binary),
    /// The file should hold this binary, but the obstacle prevents that. The daemon reports it to the
    /// operator.
    Report(Binary, Obstacle),
}

/// Why the file is not replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    #[error("it was replaced with a binary that no node runs")]
    OperatorsBinary,
    #[error("the daemon of {0}, which also uses it, is not responding or is too old")]
    Unresponsive(NodeName),
    #[error("that release is quarantined")]
    Quarantined,
    #[error("a database that is not a node has run the file, and may hold newer data")]
    RunByOther,
}

impl Sharer {
    /// Records that an update is about to start `target`. Returns whether the file must follow `target`
    /// now.
    ///
    /// A release can rewrite the data as soon as it starts, so `target` becomes the node's `settled` binary
    /// before that start. In two cases, this function records nothing and returns false: if the update is a
    /// downgrade, because the file's newer version stays safe to start, and if the node's configuration
    /// cannot start the shared file.
    pub fn expect_start(&mut self, target: &Binary) -> bool {
        let settled = self.history.settled.as_ref();
        let is_upgrade_or_same =
            settled.is_none_or(|it| is_below(&it.version, &target.version) || it == target);
        let must_follow = self.access == Access::Direct && is_upgrade_or_same;
        if must_follow {
            self.history.settle(target.clone());
        }
        must_follow
    }

    /// Whether a start from the shared file would undo this node's rollback.
    fn has_rollback_undone_by(&self, file: Digest) -> bool {
        self.access == Access::Direct && self.history.rejected == Some(file)
    }

    /// Returns the node whose unresponsive daemon keeps a rolled-back binary in the file. That happens if
    /// this node has rolled back from the file's binary and no responding node needs that binary, because
    /// `decide` replaces the file only once every daemon has reported.
    ///
    /// Returns `None` during a plan. The plan already reports the unresponsive daemon, and may be
    /// installing the same binary again.
    pub fn awaits_report_of<'a>(&self, file: Digest, sharers: &'a Sharers) -> Option<&'a NodeName> {
        let wants_other_binary = highest(file, sharers).is_some_and(|it| it.digest != file);
        if self.has_rollback_undone_by(file) && wants_other_binary && !self.is_in_plan {
            first_unresponsive(sharers)
        } else {
            None
        }
    }

    /// If the file still holds a binary that this node has rolled back, returns the nodes that keep it
    /// there: those that need that binary, and that no plan is about to change.
    pub fn held_back_by<'a>(&self, file: Digest, sharers: &'a Sharers) -> Vec<&'a NodeName> {
        if !self.has_rollback_undone_by(file) {
            return Vec::new();
        }
        let mut nodes = Vec::new();
        for (node, report) in sharers {
            if let Some(sharer) = report
                && let Some(needed) = &sharer.history.settled
                && needed.digest == file
                && !sharer.is_in_plan
            {
                nodes.push(node);
            }
        }
        nodes
    }
}

impl History {
    /// Records the binary that the node now needs. If it is an older version, the previous binary becomes
    /// `rejected`. Any other change of binary clears `rejected`.
    pub fn settle(&mut self, binary: Binary) {
        if let Some(earlier) = &self.settled
            && earlier.digest != binary.digest
        {
            self.rejected = is_below(&binary.version, &earlier.version).then_some(earlier.digest);
        }
        self.settled = Some(binary);
    }

    /// Records the file's content in `followed`, if it is a binary that the nodes know. `is_run_by_other`
    /// is set if a database that aegis-updates does not manage runs the file.
    pub fn follow(&mut self, file: Digest, is_run_by_other: bool, sharers: &Sharers) {
        let Some(binary) = known_content(file, sharers) else {
            return;
        };
        self.followed = Some(binary.clone());
        self.held.insert(file);
        // `run_by_other` is the minimum version that a daemon may put in the file. If the file holds a
        // lower version anyway, an operator has overruled that minimum, so forget it.
        self.run_by_other
            .take_if(|minimum| is_below(&binary.version, &minimum.version));
        if is_run_by_other {
            self.run_by_other = Some(binary.clone());
        }
    }
}

fn responding(sharers: &Sharers) -> impl Iterator<Item = &Sharer> {
    sharers.iter().filter_map(|(_, sharer)| sharer.as_ref())
}

fn first_unresponsive(sharers: &Sharers) -> Option<&NodeName> {
    let (node, _) = sharers.iter().find(|(_, sharer)| sharer.is_none())?;
    Some(node)
}

/// Returns the binary that the file holds, if some node's history names it as `settled` or `followed`.
fn known_content(file: Digest, sharers: &Sharers) -> Option<&Binary> {
    responding(sharers)
        .flat_map(|it| it.history.settled.iter().chain(&it.history.followed))
        .find(|binary| binary.digest == file)
}

/// Returns the binary that belongs in the file: the highest version that a responding node needs. Among
/// equal versions, it prefers the file's current content.
pub fn highest(file: Digest, sharers: &Sharers) -> Option<&Binary> {
    responding(sharers)
        .filter_map(|it| it.history.settled.as_ref())
        .max_by_key(|it| (parse_reported(&it.version), it.digest == file))
}

/// Decides whether to replace the shared file with the highest binary that its nodes need.
pub fn decide(
    file: Digest,
    sharers: &Sharers,
    is_quarantined: impl Fn(Digest) -> bool,
) -> Decision {
    let Some(wanted) = highest(file, sharers).filter(|it| it.digest != file) else {
        return Decision::Keep;
    };
    let report = |obstacle| Decision::Report(wanted.clone(), obstacle);
    let Some(current) = known_content(file, sharers) else {
        return report(Obstacle::OperatorsBinary);
    };
    // A downgrade of the file must wait until no database can need its current, newer content.
    if is_below(&wanted.version, &current.version) {
        if may_need_current_content(file, sharers) {
            return Decision::Keep;
        }
        let mut minimums = responding(sharers).flat_map(|it| &it.history.run_by_other);
        if minimums.any(|minimum| is_below(&wanted.version, &minimum.version)) {
            return report(Obstacle::RunByOther);
        }
    } else if belongs_to_release_directory(sharers) {
        return Decision::Keep;
    }
    // A node without a report may need another binary, so the file is not replaced without every report.
    if let Some(node) = first_unresponsive(sharers) {
        report(Obstacle::Unresponsive(node.clone()))
    } else if is_quarantined(wanted.digest) {
        report(Obstacle::Quarantined)
    } else if responding(sharers).all(|it| it.has_moved) {
        Decision::Replace(wanted.clone())
    } else {
        Decision::AwaitMoves
    }
}

/// Whether it is too early to put an older version in the file: some node still runs the file's content, or
/// some node's binary is unknown or about to change.
fn may_need_current_content(file: Digest, sharers: &Sharers) -> bool {
    let is_unsettled = |it: &Sharer| {
        it.updating_to.is_some() || it.history.settled.is_none() || it.running == Some(file)
    };
    first_unresponsive(sharers).is_some() || responding(sharers).any(is_unsettled)
}

/// Whether the file is part of one release's directory, and no node can start it directly. Putting a newer
/// binary there would protect no node, and the directory would no longer hold the release that it is named
/// for.
fn belongs_to_release_directory(sharers: &Sharers) -> bool {
    let has = |access| responding(sharers).any(|it| it.access == access);
    has(Access::CoveredBehindLink) && !has(Access::Direct)
}
