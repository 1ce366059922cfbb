//! Takes the listener through the stages of raising the fence for one restart.
//!
//! A *fence* is a period in which no client can write to the database. The daemon relies on it when
//! it compares record counts, and learns of it from a file (`Control::raise_fence`). That file may
//! be written only after these steps:
//!
//! - In `Mode::Closing`, the firewall rules refuse new connections. Running requests get time to
//!   finish, and their connections are reset.
//! - In `Mode::Fenced`, the rules block every packet of a client. Any remaining connection is
//!   reset.
//!
//! The daemon's `Terms` say who is kept out. `Terms::Except` *admits* one control group, so that
//! the unit's stop command can reach the database. The file is withdrawn meanwhile. It returns with
//! the number of admitted packets, from which the daemon sees whether anything could have written.

use aegis_updates_node::data::fence::{Mode, Order, Terms};
use anyhow::Result;
use tokio::time::{Duration, timeout};

use super::Listener;
use super::clients::{Clients, REQUEST_GRACE};
use super::control::Flag;

/// Lasts from the daemon's order for a restart until the replay of the stored writes starts.
pub(crate) struct FenceRaiser<'a> {
    listener: &'a Listener,
    stage: Stage<'a>,
    /// The terms that were last applied, or tried.
    terms: Terms,
    /// The rules currently let a control group through.
    is_admitting: bool,
}

enum Stage<'a> {
    NotStarted,
    /// The earlier requests have finished or were cut, so the mode may become `Fenced`.
    RequestsEnded(Clients<'a>),
    /// A request could be neither awaited nor cut, so this restart gets no fence. Blocking that
    /// request's packets would keep the database from ever exiting.
    RequestStuck,
    Raised {
        /// Lets the daemon tell this fence from an earlier one.
        number: u64,
        /// The rules' total of admitted packets when this fence was raised.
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

    /// Does the work that is due in `mode`, and applies the order's terms. The main loop calls this in
    /// every round.
    pub(crate) async fn advance(&mut self, mode: Mode, order: &Order) -> Result<()> {
        let terms = match order {
            Order::Restart(terms) => Some(terms),
            Order::Stay | Order::Leave => None,
        };
        self.stage = match (std::mem::replace(&mut self.stage, Stage::NotStarted), mode) {
            _ if !mode.shuts_clients_out() => {
                // During a restart, this tells the daemon not to wait for a fence.
                self.listener.control.set(Flag::UNFENCED, terms.is_some())?;
                Stage::NotStarted
            }
            (Stage::NotStarted, _) => self.end_requests().await?,
            (Stage::RequestsEnded(clients), Mode::Fenced) => self.raise(clients).await?,
            (stage, _) => stage,
        };
        self.apply_terms(terms.unwrap_or(&Terms::Everyone)).await
    }

    /// Resets the last connections, and records the fence for the daemon.
    async fn raise(&self, mut clients: Clients<'a>) -> Result<Stage<'a>> {
        let control = &self.listener.control;
        // A handshake may have completed since `end_requests`. If this fails, `settle` still reports
        // the request.
        let _ = clients.disconnect(Duration::ZERO).await;
        // Aegis finishes a statement whose client is gone. The fence only excludes new requests, so it
        // is raised anyway. `CUT` comes first, so that the fence never appears without it.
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
        if std::mem::take(&mut self.is_admitting) {
            state.admitted_packets = state.rules.end_admission().await?;
        }
        if let Terms::Except(group) = terms {
            control.remove("fence")?;
            self.is_admitting = state.rules.admit(group).await.is_ok();
            if self.is_admitting {
                // Without a confirmation, the daemon times out and withdraws the terms.
                let _ = control.confirm_terms(terms);
            }
            return Ok(());
        }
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

    /// Ends any admission and removes the fence's file, before the replay writes to the database.
    pub(crate) async fn end(mut self) -> Result<()> {
        self.stage = Stage::NotStarted;
        self.apply_terms(&Terms::Everyone).await?;
        Ok(self.listener.control.lower_fence()?)
    }

    /// Ends the clients' own connections, and waits for the writes that the listener is forwarding.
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
