//! The listener's mutable state, and the change from one `Mode` to another.
//!
//! The listener stores the writes that peers replicate while the database restarts. Its mode says
//! who reaches the database. Entering a mode changes three things together: the firewall rules, the
//! queue of stored writes, and the flag files from which the daemon learns the listener's state.
//!
//! The daemon *holds* the listener for a restart, and *releases* it when the stored writes may be
//! replayed. While peers are *diverted*, their connections reach the listener instead of the
//! database.

use aegis_updates_node::data::fence::Mode;
use anyhow::Result;
use tokio::task::block_in_place;

use super::STORE_BYTES_MAX;
use super::control::{Control, Flag};
use super::lease::Lease;
use super::queue::Queue;
use super::rules::Rules;

/// Where writes go. One lock covers it, so no write is stored while the mode changes.
pub(crate) struct State {
    pub control: Control,
    pub rules: Rules,
    /// `None` while writes go straight to the database.
    pub queue: Option<Queue>,
    /// New replicated writes go straight to the database although the queue is not empty, because
    /// the replay could not catch up.
    pub is_overtaking: bool,
    /// How many fences (periods in which no client reaches the database) this listener has started.
    pub fences_raised: u64,
    /// How many packets of the unit's stop command the rules have let through, as of the last
    /// `Rules::end_admission`.
    pub admitted_packets: u64,
}

impl State {
    pub(crate) fn has_writes(&self) -> bool {
        self.queue.as_ref().is_some_and(|it| it.length() > 0)
    }

    /// Enters a mode that `next_mode` has chosen, unless a new hold has outdated that choice.
    pub(crate) async fn enter(&mut self, mode: Mode, lease: &Lease) -> Result<()> {
        // The record of a fence promises that nothing has written, so it goes before the rules do.
        if self.rules.mode().shuts_clients_out() != mode.shuts_clients_out() {
            self.control.lower_fence()?;
        }
        self.rules.has_given_up = self.control.has_given_up();
        match mode {
            Mode::Off => {
                // Writes that are still queued are set aside for an operator.
                block_in_place(|| self.queue.take().map_or(Ok(()), Queue::abandon))?;
                self.rules.set(mode).await
            }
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

/// Clears `Flag::ACTIVE`, which promises the daemon that every replicated write is stored, and
/// returns true. If the daemon holds the listener again, it restores the flag and returns false.
///
/// No lock covers both processes. This side clears `ACTIVE` and then reads the release, while the
/// daemon withdraws the release and then waits for `ACTIVE`. At least one therefore sees the
/// other's change, and the daemon never relies on a diversion that is about to end.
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
