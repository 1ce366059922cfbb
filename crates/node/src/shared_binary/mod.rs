//! Decides which binary belongs in a file that several nodes of one host were started from.
//!
//! Each node runs a private copy, but the operator's ecosystem file or unit still names the shared
//! file. That file therefore holds the highest version that any of its nodes runs, so that a start
//! from it never puts an older binary on newer data (R15). A release can rewrite the data as it
//! starts, so it counts from just before that start, unless a mount hides the file from the node.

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
    /// The binary that the node last ran outside an update, or the newer one that an update has started.
    pub settled: Option<Binary>,
    /// The binary from which the node has returned to an older one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<Digest>,
    /// The file's content when it was last equal to a node's binary. Any other is the operator's.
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
    /// The node's saved configuration is known to name its private copy, or needs no move: between
    /// plans, PM2's list names the shared file for a node that no plan has restarted.
    pub has_moved: bool,
    #[serde(default)]
    pub access: Access,
    #[serde(default)]
    pub is_in_plan: bool,
}

/// How the operator's configuration of a node reaches the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Access {
    /// An ecosystem file can start it.
    #[default]
    Direct,
    /// The unit gets the private copy in its place.
    Covered,
    /// The same, and the unit's path has a symbolic link, so the file belongs to one release.
    CoveredBehindLink,
}

/// The nodes of one file. A daemon that does not respond has no report.
pub type Sharers = [(NodeName, Option<Sharer>)];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Keep,
    /// The file must change, but a reboot would still start a node from it.
    AwaitMoves,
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
    /// Records that an update is about to start `target`. Returns whether that matters to the file.
    pub fn expect_start(&mut self, target: &Binary) -> bool {
        let is_lower = |it: &Binary| is_below(&it.version, &target.version) || it == target;
        let matters =
            self.access == Access::Direct && self.history.settled.as_ref().is_none_or(is_lower);
        if matters {
            self.history.settle(target.clone());
        }
        matters
    }

    /// Whether a start from the ecosystem file would undo this node's rollback.
    fn is_exposed_to(&self, file: Digest) -> bool {
        self.access == Access::Direct && self.history.rejected == Some(file)
    }

    /// Returns a node whose unresponsive daemon keeps the file on a binary that this node has rolled back.
    ///
    /// During a plan there is none. The plan reports that daemon, and may be installing the binary again.
    pub fn awaits_report_of<'a>(&self, file: Digest, sharers: &'a Sharers) -> Option<&'a NodeName> {
        let (node, _) = sharers.iter().find(|(_, it)| it.is_none())?;
        let is_still_needed = highest(file, sharers)?.digest == file;
        (self.is_exposed_to(file) && !is_still_needed && !self.is_in_plan).then_some(node)
    }

    /// Returns the nodes that keep the file on a binary that this node has rolled back, if no plan
    /// is about to change them.
    pub fn held_back_by<'a>(&self, file: Digest, sharers: &'a Sharers) -> Vec<&'a NodeName> {
        let is_exposed = self.is_exposed_to(file);
        let holds = |it: &Sharer| {
            !it.is_in_plan
                && it
                    .history
                    .settled
                    .as_ref()
                    .is_some_and(|it| it.digest == file)
        };
        let holders = sharers
            .iter()
            .filter(|(_, it)| is_exposed && it.as_ref().is_some_and(holds));
        holders.map(|(node, _)| node).collect()
    }
}

impl History {
    pub fn settle(&mut self, binary: Binary) {
        if let Some(earlier) = self
            .settled
            .as_ref()
            .filter(|it| it.digest != binary.digest)
        {
            self.rejected = is_below(&binary.version, &earlier.version).then_some(earlier.digest);
        }
        self.settled = Some(binary);
    }

    /// Records that the file holds a binary that a node runs, if it does.
    pub fn follow(&mut self, file: Digest, is_run_by_other: bool, sharers: &Sharers) {
        let Some(binary) = known_content(file, sharers) else {
            return;
        };
        self.followed = Some(binary.clone());
        self.held.insert(file);
        // Only an operator can have lowered the file.
        self.run_by_other
            .take_if(|floor| is_below(&binary.version, &floor.version));
        if is_run_by_other {
            self.run_by_other = Some(binary.clone());
        }
    }
}

fn responding(sharers: &Sharers) -> impl Iterator<Item = &Sharer> {
    sharers.iter().filter_map(|(_, sharer)| sharer.as_ref())
}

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

/// Decides what to do with a shared file whose content has the digest `file`.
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
    let has = |access| responding(sharers).any(|it| it.access == access);
    let unresponsive = sharers.iter().find(|(_, sharer)| sharer.is_none());
    if is_below(&wanted.version, &current.version) {
        // A node whose binary is unknown or changing may need the newer one.
        let is_unsettled = |it: &Sharer| {
            it.updating_to.is_some() || it.history.settled.is_none() || it.running == Some(file)
        };
        if unresponsive.is_some() || responding(sharers).any(is_unsettled) {
            return Decision::Keep;
        }
        let mut floors = responding(sharers).flat_map(|it| &it.history.run_by_other);
        if floors.any(|floor| is_below(&wanted.version, &floor.version)) {
            return report(Obstacle::RunByOther);
        }
    } else if has(Access::CoveredBehindLink) && !has(Access::Direct) {
        return Decision::Keep;
    }
    if let Some((node, _)) = unresponsive {
        report(Obstacle::Unresponsive(node.clone()))
    } else if is_quarantined(wanted.digest) {
        report(Obstacle::Quarantined)
    } else if responding(sharers).all(|it| it.has_moved) {
        Decision::Replace(wanted.clone())
    } else {
        Decision::AwaitMoves
    }
}
