//! Raises the fence of one hold, and shows it to the daemon.

use aegis_updates_core::data::fence::Mode;
use anyhow::Result;
use tokio::time::{Duration, timeout};

use super::Listener;
use super::clients::{Clients, REQUEST_GRACE};
use super::control::Flag;

/// Lasts from the daemon's order until the listener is released and the database is up.
pub struct Hold<'a> {
    listener: &'a Listener,
    /// Lets the daemon tell this fence from an earlier one.
    number: u64,
    stage: Stage<'a>,
}

enum Stage<'a> {
    Open,
    RequestsEnded(Clients<'a>),
    /// A request could not be cut. It must be able to finish, or the database would never exit.
    RequestLeft,
    Raised,
}

impl<'a> Hold<'a> {
    pub const fn new(listener: &'a Listener, number: u64) -> Self {
        Self {
            listener,
            number,
            stage: Stage::Open,
        }
    }

    pub const fn have_requests_ended(&self) -> bool {
        matches!(self.stage, Stage::RequestsEnded(_))
    }

    /// Does the work that is due in `mode`.
    pub async fn advance(&mut self, mode: Mode) -> Result<()> {
        let control = &self.listener.control;
        self.stage = match (std::mem::replace(&mut self.stage, Stage::Open), mode) {
            (Stage::Open, Mode::Closing | Mode::Fenced) => self.end_requests().await?,
            (Stage::RequestsEnded(mut clients), Mode::Fenced) => {
                // A handshake may have completed since. If this fails, `settle` still reports the request.
                let _ = clients.disconnect(Duration::ZERO).await;
                // Aegis finishes a statement whose client is gone. The fence only excludes new requests,
                // so it is raised anyway. `CUT` comes first, so that the fence never appears without it.
                control.set(Flag::CUT, clients.settle().await)?;
                control.raise_fence(self.number)?;
                Stage::Raised
            }
            (stage, _) => stage,
        };
        Ok(())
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
