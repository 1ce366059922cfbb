//! Derives the main choices of a restore round from its seed.

use aegis_updates_testbed::simulation::random::Random;

/// What the intact members do while the restored ones start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intact {
    Down,
    Partitioned,
    Up,
}

#[derive(Debug)]
pub struct Scenario {
    pub members: usize,
    pub restored: usize,
    pub intact: Intact,
    /// Whether all copies are taken at the same moment.
    pub simultaneous_copies: bool,
    /// Whether the members have time to report their progress to each other after the last copy.
    pub old_copies: bool,
}

impl Scenario {
    /// Any 18 consecutive seeds cover every combination of the restored share, `intact` and
    /// `simultaneous_copies`.
    pub fn from_seed(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let members = if random.percent(80) { 3 } else { 5 };
        let restored = match seed % 3 {
            0 => random.between(1, members / 2),
            1 => random.between(members / 2 + 1, members - 1),
            _ => members,
        };
        Self {
            members: members as usize,
            restored: restored as usize,
            intact: [Intact::Down, Intact::Partitioned, Intact::Up][(seed / 3 % 3) as usize],
            simultaneous_copies: seed % 18 < 9,
            old_copies: random.percent(40),
        }
    }

    /// Whether the restored members can elect a leader that lacks entries which another member has
    /// applied. Restoring all members to one moment is like a power cut at that moment.
    pub const fn can_elect_stale_leader(&self) -> bool {
        let is_consistent = self.restored == self.members && self.simultaneous_copies;
        self.restored * 2 > self.members && !is_consistent
    }
}
