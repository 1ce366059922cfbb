//! Decides which copies of the data directory to delete after a successful restart.
//!
//! The host copies a node's files before each start, and labels the copy with the binary that wrote
//! them. A rollback to that binary restores from it. A copy also holds records that users have since
//! erased, so it is kept only while it has a use.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, CopyInfo, CopyKind, Retained};

/// How many previous binaries keep their copies. Two consecutive updates can then both be rolled back.
const BINARIES_KEPT: usize = 2;

/// Determines the binaries to which a node can still roll back.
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
/// - Every copy in `retained`, which may hold records that the node lacks.
/// - The newest `Replaced` copy, with which an operator can undo the last restore.
/// - The newest copy from before a restart of the running binary.
/// - For the rollback target and the two latest binaries other than the running one, the newest
///   `--back-up-data` copy and the newest other copy. An irreversible update leaves none of these.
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
    // The copies that are kept for a rollback so far: the binary of each, and whether it is a
    // `--back-up-data` copy.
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
                // `insert` returns false if a newer copy already serves the same kind of rollback.
                is_wanted && kept.insert((binary, kind == CopyKind::WholeDirectory))
            }
            // No rollback leads to the running binary, past an irreversible update, or to an unknown
            // binary. Only `restart --restore-copy` can use such a copy.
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
