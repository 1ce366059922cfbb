//! Records the tree of all states that the members of a round have passed through. Restoring members
//! from old copies can add a branch to it, but no member may move from one branch to another.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::MemberId;

/// Identifies a state by its log index and a digest of its term, clocks and journal hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point(pub u64, pub Digest);

impl Point {
    pub fn of(state: &State) -> Self {
        let head = rmp_serde::to_vec_named(&state.head).unwrap();
        Self(state.head.applied, Digest::of(&head))
    }
}

#[derive(Default)]
pub struct Lineage {
    parents: BTreeMap<Point, Point>,
    /// The state that each command first produced, by log index and digest of the command.
    results: BTreeMap<(u64, Digest), Point>,
    current: BTreeMap<MemberId, Point>,
    /// Ahead of `current` while a restarted member applies its log again.
    furthest: BTreeMap<MemberId, Point>,
}

impl Lineage {
    /// Records that `member` reached `point` by applying an entry. Raft's own entries have an empty
    /// `command`.
    pub fn apply(&mut self, member: MemberId, command: &[u8], point: Point) -> Result<(), String> {
        let index = point.0;
        if let Some(parent) = self.current.get(&member).filter(|parent| parent.0 < index) {
            self.parents.entry(point).or_insert(*parent);
        }
        self.load(member, point)?;
        let result = self.results.entry((index, Digest::of(command)));
        if !command.is_empty() && *result.or_insert(point) != point {
            return Err(format!(
                "member {member} applied entry {index} of another history"
            ));
        }
        Ok(())
    }

    /// Records that `member` loaded `point` from its disk or from a Raft snapshot.
    pub fn load(&mut self, member: MemberId, point: Point) -> Result<(), String> {
        self.current.insert(member, point);
        let furthest = self.furthest.insert(member, point).unwrap_or(point);
        if self.conflict(furthest, point) {
            return Err(format!(
                "member {member} replaced its state at {} with that of another history at {}",
                furthest.0, point.0
            ));
        }
        self.furthest.insert(member, furthest.max(point));
        Ok(())
    }

    /// Forgets what `member` has applied, because the test has replaced its disk.
    pub fn forget(&mut self, member: MemberId) {
        self.furthest.remove(&member);
    }

    /// Returns the latest state that `member` has had.
    pub fn furthest(&self, member: MemberId) -> Point {
        self.furthest[&member]
    }

    /// Whether neither state is an ancestor of the other.
    pub fn conflict(&self, first: Point, second: Point) -> bool {
        let (older, newer) = (first.min(second), first.max(second));
        let mut ancestors = std::iter::successors(Some(&newer), |point| self.parents.get(*point));
        // A new store reports index 0 without having applied that entry.
        older.0 > 0 && !ancestors.any(|point| *point == older)
    }
}

#[test]
fn detects_a_member_that_changes_branches() {
    let point = |index, name: &str| Point(index, Digest::of(name.as_bytes()));
    let (root, left, right) = (point(1, "root"), point(2, "left"), point(2, "right"));
    let (intact, restored) = (MemberId(1), MemberId(2));
    let mut lineage = Lineage::default();
    for member in [intact, restored, intact] {
        lineage.load(member, root).unwrap();
        lineage.apply(member, b"left", left).unwrap();
    }
    lineage.forget(restored);
    lineage.load(restored, root).unwrap();
    assert!(!lineage.conflict(lineage.furthest(restored), left));
    lineage.apply(restored, b"right", right).unwrap();
    lineage.apply(restored, b"next", point(3, "right")).unwrap();
    assert!(lineage.conflict(lineage.furthest(restored), left));
    assert!(lineage.apply(intact, b"next", point(3, "left")).is_err());
    assert!(lineage.load(intact, point(3, "right")).is_err());
}
