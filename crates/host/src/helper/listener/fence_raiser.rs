//! Raises the fence of one restart, and shows it to the daemon.

use aegis_updates_node::data::fence::{Mode, Order, Terms};
use anyhow::Result;
use tokio::time::{Duration, timeout};

use super::Listener;
use super::clients::{Clients, REQUEST_GRACE};
use super::control::Flag;

/// Lasts from the daemon's order until the listener is released and the database is up.
pub(crate) struct FenceRaiser<'a> {
    listener: &'a Listener,
    stage: Stage<'a>,
    /// The terms that were last applied, or tried.
    terms: Terms,
    is_admitting: bool,
}

enum Stage<'a> {
    Open,
    RequestsEnded(Clients<'a>),
    /// A request could not be cut. It must be able to finish, or the database would never exit.
    RequestLeft,
    Raised {
        /// Lets the daemon tell this fence from an earlier one.
        number: u64,
        /// The table's count of admitted packets at that time.
        admitted: u64,
    },
}

impl<'a> FenceRaiser<'a> {
    pub(crate) const fn new(listener: &'a Listener) -> Self {
        Self {
            listener,
            terms: Terms::Everyone,
            is_admitting: false,
            stage: Stage::Open,
        }
    }

    pub(crate) const fn have_requests_ended(&self) -> bool {
        matches!(self.stage, Stage::RequestsEnded(_))
    }

    /// Does the work that is due in `mode`.
    pub(crate) async fn advance(&mut self, mode: Mode, order: &Order) -> Result<()> {
        let terms = match order {
            Order::Restart(terms) => Some(terms),
            Order::Stay | Order::Leave => None,
        };
        let control = &self.listener.control;
        self.stage = match (std::mem::replace(&mut self.stage, Stage::Open), mode) {
            _ if !mode.shuts_clients_out() => {
                control.set(Flag::UNFENCED, terms.is_some())?;
                Stage::Open
            }
            (Stage::Open, _) => self.end_requests().await?,
            (Stage::RequestsEnded(mut clients), Mode::Fenced) => {
                // A handshake may have completed since. If this fails, `settle` still reports the request.
                let _ = clients.disconnect(Duration::ZERO).await;
                // Aegis finishes a statement whose client is gone. The fence only excludes new requests,
                // so it is raised anyway. `CUT` comes first, so that the fence never appears without it.
                control.set(Flag::CUT, clients.settle().await)?;
                let mut state = self.listener.state.lock().await;
                state.fences += 1;
                let (number, admitted) = (state.fences, state.admitted);
                if !self.is_admitting {
                    control.raise_fence(number, 0)?;
                }
                Stage::Raised { number, admitted }
            }
            (stage, _) => stage,
        };
        self.apply(terms.unwrap_or(&Terms::Everyone)).await
    }

    /// Admits a control group or ends that, and confirms the terms. There is no fence meanwhile.
    async fn apply(&mut self, terms: &Terms) -> Result<()> {
        if self.terms == *terms {
            return Ok(());
        }
        let (control, mut state) = (&self.listener.control, self.listener.state.lock().await);
        let earlier = std::mem::replace(&mut self.terms, terms.clone());
        if std::mem::take(&mut self.is_admitting) {
            state.admitted = state.rules.end_admission().await?;
        }
        if let Terms::Except(group) = terms {
            control.remove("fence")?;
            self.is_admitting = state.rules.admit(group).await.is_ok();
            if self.is_admitting {
                // If this fails, the daemon withdraws the terms.
                let _ = control.confirm_terms(terms);
            }
            return Ok(());
        }
        if let (Terms::Except(_), &Stage::Raised { number, admitted }) = (earlier, &self.stage) {
            control.raise_fence(number, state.admitted - admitted)?;
        }
        Ok(control.confirm_terms(terms)?)
    }

    pub(crate) async fn end(mut self) -> Result<()> {
        self.stage = Stage::Open;
        self.apply(&Terms::Everyone).await?;
        Ok(self.listener.control.lower_fence()?)
    }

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
        Ok(Stage::RequestLeft)
    }
}
