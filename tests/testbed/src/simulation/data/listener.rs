//! The model of the listener. The product's `next_mode` chooses its mode.

use aegis_updates_model::data::fence::Fence;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_node::data::fence::{Facts, Mode, Order, Terms, next_mode};

use super::host::Data;

/// How a host differs from a plain one. A restart by hand works on each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The firewall blocks the daemon's exempt address.
    BlockedSource,
    /// The same, from the first planned stop.
    BlockedAfterStop,
    /// A command before the start fails under the rules.
    StartFails,
    /// A command after the start fails under the rules, and the manager kills the process.
    ProcessKilled,
    /// A restarted database cannot be counted while clients are shut out.
    CountsFail,
    /// Nor can its health be read.
    ProbesRefused,
    /// `ExecStop=` writes.
    StopWrites,
}

#[derive(Debug, Clone, Default)]
pub struct Listener {
    /// The daemon's hold, until the next replay.
    pub terms: Option<Terms>,
    pub obstacle: Option<Obstacle>,
    pub has_stopped_database: bool,
    pub has_stepped_aside: bool,
    /// The result of the daemon's last review, and since when it applies.
    pub cause: Option<(FenceCause, u64)>,
    pub has_given_up: bool,
    fences: u64,
}

impl Listener {
    pub fn is_blocked(&self) -> bool {
        self.obstacle == Some(Obstacle::BlockedSource)
            || self.obstacle == Some(Obstacle::BlockedAfterStop) && self.has_stopped_database
    }
}

impl Data {
    /// Runs the listener until its mode is stable, and starts it again if it was killed.
    pub fn maintain_fence(&mut self) {
        let listener = &mut self.listener;
        let order = listener.terms.clone().map_or(Order::Stay, Order::Restart);
        let facts = Facts {
            can_fence: !listener.is_blocked(),
            have_requests_ended: true,
            is_database_up: true,
            ..Facts::default()
        };
        let mut mode = self.fence.as_ref().map_or(Mode::Standby, |_| Mode::Fenced);
        while mode != next_mode(mode, &order, facts) {
            mode = next_mode(mode, &order, facts);
        }
        if mode != Mode::Fenced {
            self.fence = None;
        } else if self.fence.is_none() {
            listener.fences += 1;
            self.fence = Some(Fence(listener.fences.to_string()));
        }
    }

    pub fn set_terms(&mut self, terms: Option<Terms>) {
        self.listener.terms = terms;
        self.maintain_fence();
    }

    /// Whether this obstacle is in effect for a restarted database.
    pub fn meets(&self, obstacle: Obstacle) -> bool {
        self.listener.obstacle == Some(obstacle)
            && self.fence.is_some()
            && self.records.has_started()
    }
}
