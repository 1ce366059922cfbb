//! Decides which copies of the data directory to delete after a successful restart.
//!
//! The host copies a node's files before each start, and labels the copy with the binary that wrote them. A
//! rollback to that binary restores files from the copy. But a copy still holds any records that users have
//! erased since it was made, so the host keeps it only while it has a use.
//!
//! A copy's `CopyKind` is the reason for which it was made:
//!
//! - `BeforeUpdate`: the normal copy before an update or a restart. A rollback restores from it only the
//!   kinds of data that need restoring, such as the documents.
//! - `WholeDirectory`: the copy that `roll --back-up-data` makes. A rollback restores all of it.
//! - `Replaced`: the files as they were just before a restore overwrote them.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, CopyInfo, CopyKind, Retained};

/// How many previous binaries keep their copies. Two consecutive updates can then both be rolled back.
const BINARIES_KEPT: usize = 2;

/// The facts that determine to which binaries a node can still roll back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reachable {
    pub running: Digest,
    /// The binary to which a rollback of the latest update returns.
    pub rollback_target: Option<Digest>,
    /// The running binary came from an irreversible update, so no rollback is possible.
    pub is_irreversible: bool,
}

/// Returns the copies to delete, newest first. Call it only once the node's data has passed the checks
/// after its restart, because the restart needs its copies until then. These copies stay:
///
/// - Every copy in `retained`. The host has set those aside, because they may hold records that the node
///   lacks.
/// - The newest `Replaced` copy, with which an operator can undo the last restore.
/// - The newest `BeforeUpdate` copy that the running binary wrote. An operator can restore it with
///   `restart --restore-copy`.
/// - The copies that a rollback may need, unless the update was irreversible. They belong to the rollback
///   target, and to the `BINARIES_KEPT` latest binaries other than the running one. Each of those binaries
///   keeps its newest `WholeDirectory` copy and its newest other copy (normally `BeforeUpdate`).
pub(crate) fn unusable(
    copies: &[CopyInfo],
    reachable: Reachable,
    retained: &Retained,
) -> Vec<CopyId> {
    let mut copies: Vec<&CopyInfo> = copies.iter().collect();
    copies.sort_by_key(|copy| std::cmp::Reverse(copy.age_order()));
    let newest_replaced = copies.iter().find(|copy| copy.kind == CopyKind::Replaced);
    let newest_of_running = copies
        .iter()
        .find(|copy| copy.kind == CopyKind::BeforeUpdate && copy.binary == Some(reachable.running));
    // One entry for each copy that is kept for a rollback so far: the binary that wrote it, and whether it
    // is a `WholeDirectory` copy.
    let mut kept: BTreeSet<(Digest, bool)> = BTreeSet::new();
    let mut unusable = Vec::new();
    for copy in &copies {
        let is_usable = match (copy.kind, copy.binary) {
            (CopyKind::Replaced, _) => newest_replaced.is_some_and(|newest| newest.id == copy.id),
            (kind, Some(binary)) if binary != reachable.running && !reachable.is_irreversible => {
                let kept_binaries = BTreeSet::from_iter(kept.iter().map(|(binary, _)| *binary));
                let is_wanted = kept_binaries.len() < BINARIES_KEPT
                    || kept_binaries.contains(&binary)
                    || reachable.rollback_target == Some(binary);
                // `insert` returns false if a newer copy with the same entry is already kept.
                is_wanted && kept.insert((binary, kind == CopyKind::WholeDirectory))
            }
            // No rollback can use this copy: the running binary wrote it, the update was irreversible, or
            // its binary is unknown. Of these copies, keep only the running binary's newest.
            _ => newest_of_running.is_some_and(|newest| newest.id == copy.id),
        };
        if !is_usable && !retained.contains_key(&copy.id) {
            unusable.push(copy.id.clone());
        }
    }
    unusable
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_kept_only_for_binaries_that_a_rollback_can_reach() {
        let binary = |name: &str| Digest::of(name.as_bytes());
        let copy = |(name, number)| CopyInfo {
            id: CopyId::numbered(number),
            kind: CopyKind::BeforeUpdate,
            binary: Some(binary(name)),
            created_unix_ms: 0,
            bytes: 0,
        };
        let names = ["a", "b", "c", "c", "d", "e", "e"];
        let copies: Vec<_> = names.into_iter().zip(1..).map(copy).collect();
        let expired = |rollback_target: &str, is_irreversible, retained: &Retained| {
            let reachable = Reachable {
                running: binary("e"),
                rollback_target: Some(binary(rollback_target)),
                is_irreversible,
            };
            let expired = unusable(&copies, reachable, retained).into_iter();
            expired.filter_map(|id| id.number()).collect::<Vec<_>>()
        };
        assert_eq!(expired("d", false, &Retained::new()), [6, 3, 2, 1]);
        assert_eq!(expired("a", false, &Retained::new()), [6, 3, 2]);
        let retained = [(CopyId::numbered(2), None)].into();
        assert_eq!(expired("d", true, &retained), [6, 5, 4, 3, 1]);
    }
}
