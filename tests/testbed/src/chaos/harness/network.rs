//! The faulty network between the members of a chaos test. It decides for each message whether to
//! block, drop, delay, duplicate or reorder it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_raft::network::{FaultAction, Faults, MessageKind};

use super::coverage::Coverage;
use super::platform;
use crate::simulation::random::Random;

/// The rate of each fault, as a percentage of all messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct FaultRates {
    pub dropped: u64,
    pub delayed: u64,
    pub duplicated: u64,
    pub reordered: u64,
}

pub struct FaultyNetwork {
    state: Mutex<NetworkState>,
    coverage: Arc<Coverage>,
}

struct NetworkState {
    random: Random,
    /// The blocked directions, as `(from, to)` member IDs.
    cuts: BTreeSet<(u64, u64)>,
    /// Whether a blocked link refuses messages immediately instead of dropping them.
    refuses: bool,
    rates: FaultRates,
}

impl FaultyNetwork {
    pub fn new(random: Random, coverage: Arc<Coverage>) -> Self {
        let state = NetworkState {
            random,
            cuts: BTreeSet::new(),
            refuses: false,
            rates: FaultRates::default(),
        };
        Self {
            state: Mutex::new(state),
            coverage,
        }
    }

    /// Blocks each `(from, to)` direction. If `refuses` is true, messages fail immediately instead
    /// of being dropped.
    pub fn cut(&self, directions: BTreeSet<(u64, u64)>, refuses: bool) {
        // A simulated network can drop the messages itself.
        if !refuses && platform::cut(&directions) {
            return;
        }
        let mut state = self.state.lock().unwrap();
        state.cuts.extend(directions);
        state.refuses = refuses;
    }

    pub fn heal(&self) {
        platform::heal();
        self.state.lock().unwrap().cuts.clear();
    }

    pub fn set_rates(&self, rates: FaultRates) {
        self.state.lock().unwrap().rates = rates;
    }
}

impl Faults for FaultyNetwork {
    fn before(&self, from: u64, to: u64, kind: MessageKind) -> FaultAction {
        let mut state = self.state.lock().unwrap();
        if state.cuts.contains(&(from, to)) {
            return if state.refuses {
                FaultAction::Refuse
            } else {
                FaultAction::Drop
            };
        }
        let FaultRates {
            dropped,
            delayed,
            duplicated,
            reordered,
        } = state.rates;
        // Each fault owns a consecutive range of the values 0 to 99, as wide as its rate.
        let percentile = state.random.between(0, 99);
        let delay = Duration::from_millis(state.random.between(5, 400));
        let (fault_name, action) = match percentile {
            _ if percentile < dropped => ("drop", FaultAction::Drop),
            _ if percentile < dropped + delayed => ("delay", FaultAction::Delay(delay)),
            // TCP never duplicates data, and only Raft's own messages are safe to repeat.
            _ if percentile < dropped + delayed + duplicated && is_raft_message(kind) => {
                ("duplicate", FaultAction::Duplicate(delay))
            }
            _ if percentile < dropped + delayed + duplicated + reordered
                && kind != MessageKind::Response =>
            {
                ("reorder", FaultAction::Reorder(delay))
            }
            _ => return FaultAction::Pass,
        };
        drop(state);
        self.coverage.count(fault_name);
        action
    }
}

const fn is_raft_message(kind: MessageKind) -> bool {
    match kind {
        MessageKind::Vote
        | MessageKind::PreVote
        | MessageKind::Append
        | MessageKind::Heartbeat
        | MessageKind::Snapshot
        | MessageKind::TransferLeader
        | MessageKind::ReadIndex
        | MessageKind::Report => true,
        MessageKind::Application | MessageKind::Response => false,
    }
}
