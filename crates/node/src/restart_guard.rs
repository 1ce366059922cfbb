//! Decides whether a database that exited as the leader of its replication group may start again. This is
//! the database's own replication, and not the Raft cluster of the daemons.
//!
//! If the database has no elections, the former leader would lead again with whatever it last saved, and
//! its followers would replace their newer data with that state. Before such a start, the host therefore
//! probes the group's other members, the *peers*. It *holds* (blocks) the start while one of them may
//! have data, so that an operator can promote that peer first.

/// What a probe found at another member of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PeerData {
    /// The peer's machine refused the connection, so its database is not running.
    Down,
    /// The database runs, and has no data to lose.
    Empty,
    /// The probe was inconclusive, so the peer may have data.
    Unknown,
    /// The database runs, and has data.
    Present {
        is_leader: bool,
        /// The position in the replication stream. A higher one means newer data.
        offset: u64,
        /// The peer is eligible to become the leader.
        can_lead: bool,
    },
}

/// Whether the start must wait for an operator. `is_held` is true if the previous check held the start.
///
/// A peer that is down does not cause a hold, because otherwise a group whose members are all down could
/// never start. If the start is already held, such a peer keeps it held, because the peer may return with
/// its data.
pub fn must_hold(peers: &[PeerData], is_held: bool) -> bool {
    peers.iter().any(|peer| match peer {
        PeerData::Empty => false,
        PeerData::Down => is_held,
        PeerData::Unknown | PeerData::Present { .. } => true,
    })
}

/// Returns the index of the peer that an operator should promote: one that already leads, or else the one
/// with the newest data. `can_lead` only breaks a tie, because promoting an eligible peer with older data
/// would lose writes. Returns `None` if no peer is known to have data.
pub fn successor(peers: &[PeerData]) -> Option<usize> {
    // The tuples are compared field by field, and `true` ranks above `false`.
    let mut ranked = Vec::new();
    for (index, peer) in peers.iter().enumerate() {
        if let PeerData::Present {
            is_leader,
            offset,
            can_lead,
        } = peer
        {
            ranked.push((is_leader, offset, can_lead, index));
        }
    }
    ranked.into_iter().max().map(|(.., index)| index)
}

#[cfg(test)]
mod tests {
    use super::PeerData::{Down, Empty, Present, Unknown};
    use super::*;

    const fn present(is_leader: bool, offset: u64, can_lead: bool) -> PeerData {
        Present {
            is_leader,
            offset,
            can_lead,
        }
    }

    #[test]
    fn start_is_held_while_a_peer_may_have_data() {
        assert!(!must_hold(&[], false));
        assert!(!must_hold(&[Empty, Down], false));
        assert!(must_hold(&[Empty, Down], true));
        assert!(!must_hold(&[Empty, Empty], true));
        assert!(must_hold(&[Empty, Unknown], false));
        assert!(must_hold(&[Down, present(false, 1, false)], false));
    }

    #[test]
    fn successor_leads_already_or_has_the_newest_data() {
        assert_eq!(successor(&[Down, Unknown, Empty]), None);
        for (better, worse) in [
            (present(true, 1, true), present(false, 2, true)),
            (present(false, 2, false), present(false, 1, true)),
            (present(false, 1, true), present(false, 1, false)),
        ] {
            assert_eq!(successor(&[better, worse]), Some(0));
            assert_eq!(successor(&[worse, better]), Some(1));
        }
    }
}
