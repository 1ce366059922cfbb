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

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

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
/// - The copies that a rollback may need.
pub(crate) fn unusable(
    copies: &[CopyInfo],
    reachable: Reachable,
    retained: &Retained,
) -> Vec<CopyId> {
    let mut copies: Vec<&CopyInfo> = copies.iter().collect();
    copies.sort_by_key(|copy| Reverse(copy.age_order()));
    let newest_replaced = copies.iter().find(|copy| copy.kind == CopyKind::Replaced);
    let newest_of_running = copies
        .iter()
        .find(|copy| copy.kind == CopyKind::BeforeUpdate && copy.binary == Some(reachable.running));

    let mut kept = needed_for_rollback(&copies, reachable);
    kept.extend(retained.keys());
    kept.extend(newest_replaced.map(|copy| &copy.id));
    kept.extend(newest_of_running.map(|copy| &copy.id));
    let ids = copies.iter().map(|copy| &copy.id);
    ids.filter(|id| !kept.contains(id)).cloned().collect()
}

/// Returns the copies that a rollback may need. They belong to the rollback target, and to the
/// `BINARIES_KEPT` latest binaries other than the running one. Each of those binaries keeps its newest
/// `WholeDirectory` copy and its newest other copy (normally `BeforeUpdate`).
fn needed_for_rollback<'a>(
    newest_first: &[&'a CopyInfo],
    reachable: Reachable,
) -> BTreeSet<&'a CopyId> {
    if reachable.is_irreversible {
        return BTreeSet::new();
    }
    let mut binaries = BTreeSet::new();
    let mut newest = BTreeMap::new();
    for copy in newest_first {
        let Some(binary) = copy.binary else {
            continue;
        };
        if copy.kind == CopyKind::Replaced || binary == reachable.running {
            continue;
        }
        if binaries.len() < BINARIES_KEPT || reachable.rollback_target == Some(binary) {
            binaries.insert(binary);
        }
        if binaries.contains(&binary) {
            let is_whole = copy.kind == CopyKind::WholeDirectory;
            newest.entry((binary, is_whole)).or_insert(&copy.id);
        }
    }
    newest.into_values().collect()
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
