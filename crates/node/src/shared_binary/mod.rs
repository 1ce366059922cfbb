//! Decides which binary belongs in a file that several nodes of one host were started from.
//!
//! Updates move each node to a *private copy* of the binary, so that the nodes can be updated one at a
//! time. But the operator's configuration (a PM2 ecosystem file or a systemd unit) still names the
//! *shared file*, and a start by hand may use it. That file therefore holds the highest version that any
//! of its nodes runs, so that such a start never puts an older binary on newer data.
//!
//! Every second, each node's daemon publishes a `Sharer` report, reads those of the others, and calls
//! `decide`. Throughout this module, `file` is the digest of the shared file's current content.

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
    /// The binary that the node's data needs: the one that it last ran outside an update, or the newer
    /// one that an update has started.
    pub settled: Option<Binary>,
    /// The binary from which the node was rolled back or downgraded, if that was its last change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Digest>,
    /// The file's content when it was last equal to a node's binary. Content that is neither this nor a
    /// node's binary was put there by an operator.
    pub followed: Option<Binary>,
    /// Every content that `followed` has had.
    pub held: BTreeSet<Digest>,
    /// The file's content when a database that is not a node last used it. The file does not go
    /// below that version.
    pub run_by_other: Option<Binary>,
}

/// What a daemon reports to the others that share the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sharer {
    pub history: History,
    /// The running binary, which can be ahead of the history.
    pub running: Option<Digest>,
    /// The target of the update or rollback that the node is in.
    pub updating_to: Option<Digest>,
    /// The file can be replaced without changing which binary this node starts after a reboot, because
    /// the process manager's saved configuration names the private copy. A PM2 node that no plan has
    /// restarted is exempt: between plans, its saved entry deliberately names the shared file.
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
    /// A mount in the systemd unit puts the private copy in the file's place.
    Covered,
    /// Like `Covered`, and the unit reaches the file through a symbolic link, as in `current/bin/db`.
    /// The file is then part of one release's directory.
    CoveredBehindLink,
}

/// The nodes of one file. A daemon that does not respond has no report.
pub type Sharers = [(NodeName, Option<Sharer>)];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// The file stays as it is, and there is nothing to report.
    Keep,
    /// The file must change, but a reboot would still start a node from it. See `Sharer::has_moved`.
    AwaitMoves,
    /// The file is to be replaced with this binary.
    Replace(Binary),
    /// The file should hold this binary, and an operator has to act.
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
    /// Records that an update is about to start `target`. Returns whether the file must follow it now.
    ///
    /// A release can rewrite the data as it starts, so it counts from just before that start. That is
    /// unnecessary for a downgrade, and for a node that cannot start the shared file.
    pub fn expect_start(&mut self, target: &Binary) -> bool {
        let is_up_to_target = |it: &Binary| is_below(&it.version, &target.version) || it == target;
        let must_follow = self.access == Access::Direct
            && self.history.settled.as_ref().is_none_or(is_up_to_target);
        if must_follow {
            self.history.settle(target.clone());
        }
        must_follow
    }

    /// Whether a start from the shared file would undo this node's rollback.
    fn is_exposed_to(&self, file: Digest) -> bool {
        self.access == Access::Direct && self.history.rejected == Some(file)
    }

    /// Returns a node whose unresponsive daemon keeps the file on a binary that this node has rolled back.
    ///
    /// During a plan there is none. The plan reports that daemon, and may be installing the binary again.
    pub fn awaits_report_of<'a>(&self, file: Digest, sharers: &'a Sharers) -> Option<&'a NodeName> {
        let node = first_unresponsive(sharers)?;
        let is_still_needed = highest(file, sharers)?.digest == file;
        (self.is_exposed_to(file) && !is_still_needed && !self.is_in_plan).then_some(node)
    }

    /// Returns the nodes that keep the file on a binary that this node has rolled back, because they still
    /// need it and no plan is about to change them.
    pub fn held_back_by<'a>(&self, file: Digest, sharers: &'a Sharers) -> Vec<&'a NodeName> {
        let mut nodes = Vec::new();
        for (node, report) in sharers {
            if let Some(sharer) = report
                && let Some(needed) = &sharer.history.settled
                && needed.digest == file
                && !sharer.is_in_plan
                && self.is_exposed_to(file)
            {
                nodes.push(node);
            }
        }
        nodes
    }
}

impl History {
    /// Records the binary that the node now needs. A change to an older version rejects the previous one.
    pub fn settle(&mut self, binary: Binary) {
        if let Some(earlier) = &self.settled
            && earlier.digest != binary.digest
        {
            self.rejected = is_below(&binary.version, &earlier.version).then_some(earlier.digest);
        }
        self.settled = Some(binary);
    }

    /// Records the file's content, if it is a binary that the nodes know. `is_run_by_other` means that a
    /// database that is not a node uses the file.
    pub fn follow(&mut self, file: Digest, is_run_by_other: bool, sharers: &Sharers) {
        let Some(binary) = known_content(file, sharers) else {
            return;
        };
        self.followed = Some(binary.clone());
        self.held.insert(file);
        // No daemon takes the file below `run_by_other`. If it is lower, an operator has overruled that.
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

/// Returns the binary in the file, if a node needs it or has seen it there before.
fn known_content(file: Digest, sharers: &Sharers) -> Option<&Binary> {
    responding(sharers)
        .flat_map(|it| it.history.settled.iter().chain(&it.history.followed))
        .find(|binary| binary.digest == file)
}

/// Returns the binary that belongs in the file. Among equal versions, the current content stays.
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

/// Whether it is too early to put an older version in the file, because a node still runs its content, or
/// that node's binary is unknown or changing.
fn may_need_current_content(file: Digest, sharers: &Sharers) -> bool {
    let is_unsettled = |it: &Sharer| {
        it.updating_to.is_some() || it.history.settled.is_none() || it.running == Some(file)
    };
    first_unresponsive(sharers).is_some() || responding(sharers).any(is_unsettled)
}

/// Whether the file is part of one release's directory, and no node can start it directly. A newer binary
/// would protect no node there, and would mislabel that release.
fn belongs_to_release_directory(sharers: &Sharers) -> bool {
    let has = |access| responding(sharers).any(|it| it.access == access);
    has(Access::CoveredBehindLink) && !has(Access::Direct)
}
