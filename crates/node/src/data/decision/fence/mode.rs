//! Chooses the mode of the listener, the process that owns the firewall rules.

use aegis_updates_model::data::CLIENT_WAIT;
use serde::{Deserialize, Serialize};

/// How long a dismissed listener keeps stored writes for a database that crashed outside a restart.
const ABANDON_AFTER_MS: u64 = 600_000;

/// Who reaches the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// There are no rules, and the listener exits.
    Off,
    /// There are no rules, but the listener stays and keeps its stored writes.
    Aside,
    /// Peers reach the listener only while the database's port is closed.
    Standby,
    /// Peers always reach the listener, which stores their writes.
    Diverting,
    /// Clients cannot open a connection either.
    Closing,
    /// No packet of a client reaches the database.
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
    /// A restart is in progress, so nothing may be replayed.
    Restart(Terms),
    /// Replay, and then stand by for a crash.
    Stay,
    /// Replay, and then exit. An expired lease means the same.
    Leave,
}

/// Who is kept from the database during a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Terms {
    #[default]
    Everyone,
    /// Everyone but the processes in this control group, which run the unit's `ExecStop=`.
    Except(String),
    Peers,
    Nobody,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The daemon can reach the database while clients are shut out.
    pub can_fence: bool,
    /// The requests from before this restart have finished or were cut.
    pub have_requests_ended: bool,
    /// A peer's write is stored, or is about to be.
    pub has_writes: bool,
    /// The database has just responded.
    pub is_database_up: bool,
    /// How long the replay has been failing although the database's port is open.
    pub stalled_ms: u64,
    /// The time since the last restart ended and the order became `Leave`.
    pub dismissed_ms: u64,
}

/// Returns the mode that follows `mode`. The first row that applies decides.
pub const fn next_mode(mode: Mode, order: &Order, facts: Facts) -> Mode {
    match (mode, order) {
        (Mode::Off, _) => Mode::Off,
        (_, Order::Restart(Terms::Nobody)) => Mode::Aside,
        (_, Order::Restart(Terms::Peers)) => Mode::Diverting,
        (_, Order::Restart(_)) if !facts.can_fence => Mode::Diverting,
        (Mode::Closing, Order::Restart(_)) if facts.have_requests_ended => Mode::Fenced,
        (Mode::Fenced, Order::Restart(_)) => Mode::Fenced,
        (_, Order::Restart(_)) => Mode::Closing,
        (Mode::Standby, _) if facts.has_writes => Mode::Diverting,
        (Mode::Standby, Order::Stay) => Mode::Standby,
        (Mode::Standby, Order::Leave) => Mode::Off,
        _ if facts.is_database_up && !facts.has_writes => Mode::Standby,
        (Mode::Diverting, _) if facts.dismissed_ms >= ABANDON_AFTER_MS => Mode::Off,
        (Mode::Closing | Mode::Fenced, _)
            if facts.can_fence && facts.stalled_ms < CLIENT_WAIT.0 =>
        {
            mode
        }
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
