//! The state machine of the *listener*, a helper process that owns the firewall rules around a
//! database's port while a plan restarts it.
//!
//! The rules do two things. They divert the database's *peers* (the nodes that replicate to it) to the
//! listener, which stores their writes and *replays* them once the database is back. And they shut
//! clients out (the *fence*), so that the data can be compared before and after the restart.
//!
//! The listener's main loop calls `next_mode` with the daemon's `Order` and the current `Facts`. In an
//! ordinary restart, the listener waits in `Standby`, shuts clients out in `Closing` and `Fenced`,
//! returns to `Standby` after the replay, and exits in `Off` when the plan ends.

use aegis_updates_model::data::CLIENT_WAIT;
use serde::{Deserialize, Serialize};

/// How long a listener with the order `Leave` keeps trying to replay, for example to a database that has
/// crashed. It then sets the stored writes aside for an operator, and exits.
const ABANDON_AFTER_MS: u64 = 600_000;

/// The firewall rules in force, which determine who reaches the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// There are no rules, and the listener exits.
    Off,
    /// There are no rules, while the host tries a start without them (`Terms::Nobody`). The listener
    /// keeps running, and keeps its stored writes.
    Aside,
    /// Clients and peers reach the database. If its port is closed, as after a crash, peers reach the
    /// listener instead.
    Standby,
    /// Peers always reach the listener, which stores their writes. Clients reach the database.
    Diverting,
    /// Like `Diverting`, and clients cannot open a connection. Their running requests may finish.
    Closing,
    /// Like `Diverting`, and no packet of a client reaches the database.
    Fenced,
}

impl Mode {
    pub const fn shuts_clients_out(self) -> bool {
        matches!(self, Self::Closing | Self::Fenced)
    }
}

/// What the daemon asks of the listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// A restart is in progress, so nothing may be replayed. The `Terms` name who is kept out.
    Restart(Terms),
    /// Replay, and then keep running, to store the peers' writes if the database crashes.
    Stay,
    /// Replay, and then exit. The listener also assumes this order if the daemon has died.
    Leave,
}

/// Who is kept from the database during a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Terms {
    /// Clients and peers.
    #[default]
    Everyone,
    /// Everyone but the processes in this control group. They run the `ExecStop=` command of the
    /// database's systemd unit, which may have to connect to the database.
    Except(String),
    /// Only peers. Clients reach the database.
    Peers,
    /// Nobody. The host tries a start without any rules, in case they are why the database fails to
    /// start.
    Nobody,
}

/// What the listener observes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The daemon can reach the database while clients are shut out. If it cannot, the listener lets
    /// clients in, because the daemon could never verify the data and end the fence.
    pub can_fence: bool,
    /// The clients' requests from before this restart have finished or have been cut off.
    pub have_requests_ended: bool,
    /// A peer's write is stored, or is about to be.
    pub has_writes: bool,
    /// The database has just responded.
    pub is_database_up: bool,
    /// How long the replay has been failing although the database's port is open.
    pub stalled_ms: u64,
    /// How long the listener has been trying to replay under the order `Leave`. Time that it spent
    /// finishing a restart does not count.
    pub dismissed_ms: u64,
}

/// Returns the mode that follows `mode`.
pub const fn next_mode(mode: Mode, order: &Order, facts: Facts) -> Mode {
    match (mode, order) {
        (Mode::Off, _) => Mode::Off,
        (_, Order::Restart(terms)) => during_restart(mode, terms, facts),
        // A peer's write has arrived while the database's port was closed. Later writes must queue
        // behind it, to keep their order.
        (Mode::Standby, _) if facts.has_writes => Mode::Diverting,
        (Mode::Standby, Order::Stay) => Mode::Standby,
        (Mode::Standby, Order::Leave) => Mode::Off,
        (_, Order::Stay | Order::Leave) => during_replay(mode, facts),
    }
}

/// Returns the next mode while a restart is in progress. A fence goes up in two stages, `Closing` and
/// then `Fenced`, so that running requests can finish.
const fn during_restart(mode: Mode, terms: &Terms, facts: Facts) -> Mode {
    match terms {
        Terms::Nobody => Mode::Aside,
        Terms::Peers => Mode::Diverting,
        Terms::Everyone | Terms::Except(_) => match mode {
            _ if !facts.can_fence => Mode::Diverting,
            Mode::Closing if facts.have_requests_ended => Mode::Fenced,
            Mode::Fenced => Mode::Fenced,
            _ => Mode::Closing,
        },
    }
}

/// Returns the next mode after a restart or a crash. The peers stay diverted until the database is up and
/// has received every stored write, or until the listener gives up (`ABANDON_AFTER_MS`).
const fn during_replay(mode: Mode, facts: Facts) -> Mode {
    let is_replayed = facts.is_database_up && !facts.has_writes;
    // Clients stay out until the database has the stored writes. They are let in earlier if the replay
    // has been stuck for `CLIENT_WAIT`, the longest time for which a client's request is held.
    let keeps_clients_out = facts.can_fence && facts.stalled_ms < CLIENT_WAIT.0;
    match mode {
        _ if is_replayed => Mode::Standby,
        Mode::Diverting if facts.dismissed_ms >= ABANDON_AFTER_MS => Mode::Off,
        Mode::Closing | Mode::Fenced if keeps_clients_out => mode,
        _ => Mode::Diverting,
    }
}

#[cfg(test)]
mod tests {
    use super::Mode::*;
    use super::Order::*;
    use super::Terms::*;
    use super::*;

    #[test]
    fn mode_follows_the_order_and_the_facts() {
        for (mode, order, conditions, expected) in [
            (Standby, Restart(Everyone), "", Closing),
            (Standby, Restart(Everyone), "blocked", Diverting),
            (Closing, Restart(Everyone), "", Closing),
            (Closing, Restart(Everyone), "ended", Fenced),
            (Fenced, Restart(Everyone), "up", Fenced),
            (Fenced, Stay, "up writes", Fenced),
            (Fenced, Stay, "up", Standby),
            (Fenced, Leave, "dismissed", Fenced),
            (Standby, Stay, "", Standby),
            (Standby, Leave, "writes", Diverting),
            (Standby, Leave, "", Off),
            (Diverting, Leave, "writes", Diverting),
            (Diverting, Leave, "writes dismissed", Off),
            (Fenced, Restart(Everyone), "blocked", Diverting),
            (Fenced, Restart(Everyone), "stalled", Fenced),
            (Fenced, Leave, "blocked", Diverting),
            (Fenced, Stay, "stalled writes", Diverting),
            (Fenced, Restart(Nobody), "writes", Aside),
            (Aside, Restart(Peers), "", Diverting),
            (Aside, Leave, "", Diverting),
            (Off, Restart(Everyone), "", Off),
        ] {
            let has = |word| conditions.contains(word);
            let facts = Facts {
                can_fence: !has("blocked"),
                have_requests_ended: has("ended"),
                has_writes: has("writes"),
                is_database_up: has("up"),
                stalled_ms: CLIENT_WAIT.0 - u64::from(!has("stalled")),
                dismissed_ms: ABANDON_AFTER_MS - u64::from(!has("dismissed")),
            };
            let next = next_mode(mode, &order, facts);
            assert_eq!(next, expected, "{mode:?} {order:?} {conditions}");
        }
    }
}
