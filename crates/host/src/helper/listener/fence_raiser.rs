//! Raises the fence for one restart of the database.
//!
//! After the daemon's order for a restart, the listener takes its firewall rules through two modes, and then
//! writes the *fence file* to tell the daemon that no client can write:
//!
//! 1. In `Mode::Closing`, the rules refuse new connections. Running requests get time to finish, and
//!    their connections are then reset. A request that is reset before it finishes is *cut*.
//! 2. In `Mode::Fenced`, the rules block every packet of a client. Any remaining connection is reset.
//!
//! The order's `Terms` state who is kept out, which is normally everyone. `Terms::Except` asks for an
//! *admission*: the rules let one control group (cgroup) through, so that the stop command of the
//! database's systemd unit can reach the database. That command could write, so the listener removes the
//! fence file during an admission. Afterwards it writes the file again with the number of admitted packets,
//! which shows the daemon whether the command has sent anything.

use aegis_updates_node::data::fence::{Mode, Order, Terms};
use anyhow::Result;
use tokio::time::{Duration, timeout};

use super::Listener;
use super::clients::{Clients, REQUEST_GRACE};
use super::control::Flag;

/// The progress of one fence. It exists from the daemon's order for a restart until the listener starts
/// to replay the peers' stored writes.
pub(crate) struct FenceRaiser<'a> {
    listener: &'a Listener,
    stage: Stage<'a>,
    /// The terms that were last applied, or tried.
    terms: Terms,
    /// The rules currently let a control group through. False despite `Terms::Except` if changing the rules
    /// has failed.
    is_admitting: bool,
}

enum Stage<'a> {
    NotStarted,
    /// The clients' requests have finished or were cut, so the mode may become `Fenced`.
    RequestsEnded(Clients<'a>),
    /// A request did not finish in time, and the listener could not end it, so this restart gets no fence.
    /// A fence would block that request's packets, and the database does not exit while a request is open.
    RequestStuck,
    /// No client can reach the database.
    Raised {
        /// Lets the daemon tell this fence from an earlier one.
        number: u64,
        /// How many packets the rules had admitted before this fence. The fence file counts only later
        /// ones.
        admitted_before: u64,
    },
}

impl<'a> FenceRaiser<'a> {
    pub(crate) const fn new(listener: &'a Listener) -> Self {
        Self {
            listener,
            terms: Terms::Everyone,
            is_admitting: false,
            stage: Stage::NotStarted,
        }
    }

    pub(crate) const fn have_requests_ended(&self) -> bool {
        matches!(self.stage, Stage::RequestsEnded(_))
    }

    /// Moves to the next stage if `mode` allows it, and applies the terms of `order`. The listener's main
    /// loop calls this in every iteration.
    pub(crate) async fn advance(&mut self, mode: Mode, order: &Order) -> Result<()> {
        let restart_terms = match order {
            Order::Restart(terms) => Some(terms),
            Order::Stay | Order::Leave => None,
        };
        // An error, or a mode that lets clients in, leaves the stage at `NotStarted`.
        let stage = std::mem::replace(&mut self.stage, Stage::NotStarted);
        if mode.shuts_clients_out() {
            self.stage = match stage {
                Stage::NotStarted => self.end_requests().await?,
                Stage::RequestsEnded(clients) if mode == Mode::Fenced => {
                    self.raise(clients).await?
                }
                unchanged => unchanged,
            };
        } else {
            // If the daemon has ordered a restart, `UNFENCED` tells it not to wait for a fence.
            let is_ordered = restart_terms.is_some();
            self.listener.control.set(Flag::UNFENCED, is_ordered)?;
        }
        let terms = restart_terms.unwrap_or(&Terms::Everyone);
        self.apply_terms(terms).await
    }

    /// Resets the last connections, and writes the fence file. If an admission is in progress,
    /// `apply_terms` writes the file when the admission ends.
    async fn raise(&self, mut clients: Clients<'a>) -> Result<Stage<'a>> {
        let control = &self.listener.control;
        // Reset any client that has completed its TCP handshake since `end_requests`. A failed reset can be
        // ignored, because `settle` below checks whether a request may still be running.
        let _ = clients.disconnect(Duration::ZERO).await;
        // Aegis finishes a statement even if its client is gone, so `settle` waits for the statements of
        // the cut requests. If one may still be running after that wait, the fence is raised anyway, and
        // the `CUT` flag warns the daemon that the data may still change. The flag is set first, so that
        // the daemon never sees the fence file without the warning.
        let may_still_run = clients.settle().await;
        control.set(Flag::CUT, may_still_run)?;
        let mut state = self.listener.state.lock().await;
        state.fences_raised += 1;
        if !self.is_admitting {
            control.raise_fence(state.fences_raised, 0)?;
        }
        Ok(Stage::Raised {
            number: state.fences_raised,
            admitted_before: state.admitted_packets,
        })
    }

    /// If the terms have changed, starts or ends the admission of a control group, and confirms the
    /// new terms to the daemon.
    async fn apply_terms(&mut self, terms: &Terms) -> Result<()> {
        if self.terms == *terms {
            return Ok(());
        }
        let control = &self.listener.control;
        let mut state = self.listener.state.lock().await;
        let earlier = std::mem::replace(&mut self.terms, terms.clone());
        if self.is_admitting {
            self.is_admitting = false;
            state.admitted_packets = state.rules.end_admission().await?;
        }
        if let Terms::Except(group) = terms {
            control.suspend_fence()?;
            self.is_admitting = state.rules.admit(group).await.is_ok();
            if self.is_admitting {
                // The daemon waits for this confirmation. An error needs no handling here: without the
                // confirmation, the daemon's wait times out and the daemon cancels the admission.
                let _ = control.confirm_terms(terms);
            }
            return Ok(());
        }
        // An admission has ended, so write the fence file again.
        if matches!(earlier, Terms::Except(_))
            && let Stage::Raised {
                number,
                admitted_before,
            } = self.stage
        {
            control.raise_fence(number, state.admitted_packets - admitted_before)?;
        }
        Ok(control.confirm_terms(terms)?)
    }

    /// Ends any admission and removes the fence file, because the replay of the peers' stored writes is
    /// about to change the data.
    pub(crate) async fn end(mut self) -> Result<()> {
        self.stage = Stage::NotStarted;
        self.apply_terms(&Terms::Everyone).await?;
        Ok(self.listener.control.lower_fence()?)
    }

    /// Ends the requests in progress, which are of two kinds. Those on the clients' own connections to the
    /// database get `REQUEST_GRACE` to finish, and are then cut. Writes that the listener has accepted and
    /// is forwarding to the database get the same time, but are not cut. If a request remains, sets the
    /// `UNFENCED` flag, so that the daemon does not wait for a fence.
    async fn end_requests(&self) -> Result<Stage<'a>> {
        let mut clients = Clients::of(&self.listener.settings);
        let (disconnected, forwarded) = tokio::join!(
            clients.disconnect(REQUEST_GRACE),
            timeout(REQUEST_GRACE, self.listener.forwarded_writes.wait())
        );
        if disconnected.is_ok() && forwarded.is_ok() {
            return Ok(Stage::RequestsEnded(clients));
        }
        self.listener.control.set(Flag::UNFENCED, true)?;
        Ok(Stage::RequestStuck)
    }
}
