//! The listener's mutable state, and the change from one `Mode` to another.
//!
//! The mode selects the firewall rules, which can *divert* the peers' connections to the listener and shut
//! clients out. A restart goes from `Standby` (normal service) through `Closing` (no new clients) to `Fenced`
//! (no clients), and back after the replay. `Diverting` diverts the peers, but lets clients in.
//!
//! Entering a mode also opens or closes the queue of stored writes, and updates the flag files from which
//! the daemon learns the listener's state. The daemon may read those at any moment, so the order matters.

use aegis_updates_node::data::fence::Mode;
use anyhow::Result;
use tokio::task::block_in_place;

use super::STORE_BYTES_MAX;
use super::control::{Control, Flag};
use super::lease::Lease;
use super::queue::Queue;
use super::rules::Rules;

/// The state that determines where writes go. One lock covers all of it, so no write is stored while
/// the mode changes.
pub(crate) struct State {
    pub control: Control,
    pub rules: Rules,
    /// The stored writes. A new listener has an open queue. `enter` closes it for `Standby` and `Off`,
    /// and opens it for every other mode. While it is `None`, writes go straight to the database.
    pub queue: Option<Queue>,
    /// Set if peers write faster than the listener can replay. Their new writes then go straight to the
    /// database, ahead of those that are still queued.
    pub is_overtaking: bool,
    /// How many fences this listener has started. The count is part of each fence's ID.
    pub fences_raised: u64,
    /// The total number of packets that the database's `ExecStop=` command has sent through a fence, when
    /// last read. If the next reading is higher, that command may have written to the database.
    pub admitted_packets: u64,
}

impl State {
    pub(crate) fn has_writes(&self) -> bool {
        self.queue.as_ref().is_some_and(|it| it.length() > 0)
    }

    /// Enters `mode`. A change to `Standby` is skipped if the daemon has held the listener again since
    /// the caller chose that mode.
    pub(crate) async fn enter(&mut self, mode: Mode, lease: &Lease) -> Result<()> {
        // A file with the fence's ID tells the daemon that no client has written since the fence began.
        // `lower_fence` removes it whenever clients are let in or newly shut out. That precedes the change of
        // the rules, so that the file never exists while clients can write.
        if self.rules.mode().shuts_clients_out() != mode.shuts_clients_out() {
            self.control.lower_fence()?;
        }
        // Clients that are shut out normally wait. If the daemon has reported that the restart makes no
        // progress (`has_given_up`), the new rules refuse them instead.
        self.rules.has_given_up = self.control.has_given_up();
        match mode {
            // The listener is about to exit.
            Mode::Off => {
                // `abandon` keeps any writes that were not replayed on disk, for an operator.
                if let Some(queue) = self.queue.take() {
                    block_in_place(|| queue.abandon())?;
                }
                self.rules.set(mode).await
            }
            // Normal service. `Flag::OPEN` tells the daemon that peers and clients reach the database.
            Mode::Standby => {
                let is_diverting = self.rules.mode() != Mode::Standby;
                if is_diverting && !end_diversion(&self.control, lease)? {
                    return Ok(());
                }
                self.rules.set(mode).await?;
                self.queue = None;
                self.is_overtaking = false;
                Ok(self.control.set(Flag::OPEN, true)?)
            }
            // The queue is opened before the rules change, so that the first diverted write can be stored.
            // `Aside` suspends all rules for one attempt to start the database, and keeps the queue.
            Mode::Aside | Mode::Diverting | Mode::Closing | Mode::Fenced => {
                self.control.set(Flag::OPEN, false)?;
                if self.queue.is_none() {
                    let open = || Queue::open(self.control.clone(), STORE_BYTES_MAX);
                    self.queue = Some(block_in_place(open)?);
                }
                self.rules.set(mode).await?;
                Ok(self.control.set(Flag::ACTIVE, true)?)
            }
        }
    }
}

/// Returns whether the listener may stop diverting the peers, which requires that the daemon has released
/// it. Also updates `Flag::ACTIVE`, which tells the daemon that every replicated write is being stored: the
/// flag ends up cleared if the result is true, and set otherwise.
///
/// The daemon can hold the listener again at any moment, and no lock covers both processes. The
/// listener clears the flag and then reads the lease, while the daemon writes its hold and then waits
/// for the flag. At least one of them therefore sees the other's change, and the daemon never relies on
/// a diversion that is about to end.
fn end_diversion(control: &Control, lease: &Lease) -> Result<bool> {
    control.set(Flag::ACTIVE, false)?;
    let is_released = lease.is_released();
    control.set(Flag::ACTIVE, !is_released)?;
    Ok(is_released)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_that_is_held_again_stays_active() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let lease = Lease::new(control.clone());
        control.hold().unwrap();
        control.set(Flag::ACTIVE, true).unwrap();
        assert!(!end_diversion(&control, &lease).unwrap());
        assert!(!control.is_finished());
        control.release().unwrap();
        assert!(end_diversion(&control, &lease).unwrap());
        assert!(control.is_finished());
    }
}
