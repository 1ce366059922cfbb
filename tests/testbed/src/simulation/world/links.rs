//! The simulation's network: which hosts can send messages to which. A link can be cut in one
//! direction.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::MemberId;

#[derive(Debug, Default)]
pub struct Links {
    cut: BTreeSet<(MemberId, MemberId)>,
}

impl Links {
    pub fn is_connected(&self, from: MemberId, to: MemberId) -> bool {
        from == to || !self.cut.contains(&(from, to))
    }

    pub fn cut(&mut self, from: MemberId, to: MemberId) {
        self.cut.insert((from, to));
    }

    /// Cuts every link between `side` and the other members, in both directions.
    pub fn split(&mut self, all: &[MemberId], side: &BTreeSet<MemberId>) {
        for from in all {
            for to in all {
                if side.contains(from) != side.contains(to) {
                    self.cut(*from, *to);
                }
            }
        }
    }

    pub fn heal(&mut self) {
        self.cut.clear();
    }
}
