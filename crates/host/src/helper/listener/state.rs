//! The listener's mutable state, and the change from one `Mode` to another.
//!
//! The listener stores the writes that peers replicate while the database restarts, and replays them
//! afterwards. Its mode determines who reaches the database. Entering a mode changes three things
//! together: the firewall rules, the queue of stored writes, and the flag files (`Control`) from which
//! the daemon learns the listener's state.
//!
//! The daemon *holds* the listener for a restart, and *releases* it when the stored writes may be
//! replayed. The listener reads which of the two applies from the `Lease`. While peers are *diverted*,
//! their connections reach the listener instead of the database. A *fence* is a period in which no
//! client reaches the database.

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
    /// `None` while writes go straight to the database.
    pub queue: Option<Queue>,
    /// New replicated writes go straight to the database although the queue is not empty, because
    /// the replay could not catch up.
    pub is_overtaking: bool,
    /// How many fences this listener has started.
    pub fences_raised: u64,
    /// The `ExecStop=` command of the database's systemd unit may pass a fence. This counts its
    /// packets, as of the last time that the rules closed that exception.
    pub admitted_packets: u64,
}

impl State {
    pub(crate) fn has_writes(&self) -> bool {
        self.queue.as_ref().is_some_and(|it| it.length() > 0)
    }

    /// Enters `mode`. A change to `Standby` is skipped if the daemon has held the listener again since
    /// the caller chose that mode.
    pub(crate) async fn enter(&mut self, mode: Mode, lease: &Lease) -> Result<()> {
        // A control file records the current fence, and tells the daemon that no client has written
        // since it began. Remove that record before the rules change, so that it is never present while
        // clients can write.
        if self.rules.mode().shuts_clients_out() != mode.shuts_clients_out() {
            self.control.lower_fence()?;
        }
        // If the daemon has given up on the restart, the new rules refuse clients instead of making
        // them wait.
        self.rules.has_given_up = self.control.has_given_up();
        match mode {
            // The listener is about to exit.
            Mode::Off => {
                // Writes that are still queued are set aside for an operator.
                block_in_place(|| self.queue.take().map_or(Ok(()), Queue::abandon))?;
                self.rules.set(mode).await
            }
            // The database serves normally. Peers are diverted only while its port is closed, and
            // `Flag::OPEN` tells the daemon that peers and clients reach it.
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
            // These modes keep a queue. All but `Aside`, which has no rules, also divert every peer.
            // The queue is opened first, so that the first diverted write can be stored.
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

/// Returns whether the diversion may end, which requires that the daemon has released the listener.
/// `Flag::ACTIVE` tells the daemon that every replicated write is being stored. This function clears
/// the flag, and sets it again if the diversion must continue.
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
