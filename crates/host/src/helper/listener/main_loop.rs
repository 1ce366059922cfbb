//! The listener's main loop, which carries out the daemon's orders. Each iteration has three steps:
//!
//! 1. If the hold is released and the database is up, end the fence and replay the stored writes.
//! 2. Let the pure function `next_mode` choose the mode, which is the set of firewall rules, and enter it.
//! 3. During a hold, advance the `FenceRaiser`, which ends the clients' connections and records the fence.

use aegis_updates_node::data::fence::{Facts, Mode, Order, next_mode};
use anyhow::Result;
use tokio::time::{Instant, sleep};

use super::control::Flag;
use super::fence_raiser::FenceRaiser;
use super::source::accepting_socket;
use super::{Listener, POLL_INTERVAL, RETRY_PAUSE};

/// What the main loop keeps between its iterations.
struct MainLoop<'a> {
    listener: &'a Listener,
    /// Exists from the start of a hold until the database is up after the release.
    raiser: Option<FenceRaiser<'a>>,
    /// When the daemon last needed this listener. Long after that, `next_mode` abandons the replay.
    wanted_at: Instant,
    /// When the replay last made progress or could not run. Long after that, `next_mode` ends the fence, so
    /// that a stuck replay does not keep clients out.
    progressed_at: Instant,
}

impl Listener {
    /// Runs the main loop. Returns once the mode is `Off`.
    pub(super) async fn follow_daemon(&self) -> Result<()> {
        let mut main = MainLoop {
            listener: self,
            raiser: None,
            wanted_at: Instant::now(),
            progressed_at: Instant::now(),
        };
        loop {
            let mode = self.state.lock().await.rules.mode();
            // In `Standby`, the replay is over: peers and clients reach the database again.
            let may_replay = mode != Mode::Standby && self.lease.is_released();
            let is_database_up = may_replay && main.try_replay().await?;
            // The replay counts as stalled only while the database's port is open. With a closed port, ending
            // the fence would help no client, and would keep a rollback from restoring the copy without a loss.
            if !may_replay || accepting_socket(self.settings.database).await.is_none() {
                main.progressed_at = Instant::now();
            }
            let (next, order) = main.enter_next_mode(is_database_up).await?;
            if let Some(raiser) = &mut main.raiser {
                raiser.advance(next, &order).await?;
            }
            if next == Mode::Off {
                return Ok(());
            }
            // After a change or a replay, the next step may be due at once.
            if next == mode && !is_database_up {
                let pause = if may_replay {
                    RETRY_PAUSE
                } else {
                    POLL_INTERVAL
                };
                sleep(pause).await;
            }
        }
    }

    /// Switches the rules from making clients wait to refusing them, once `CLIENT_WAIT` has passed or the
    /// daemon has stopped working on a failed restart (`has_given_up`). `Flag::REFUSED` tells the daemon
    /// so. This runs beside the main loop, so a slow step there cannot delay it.
    pub(super) async fn expire_client_wait(&self) -> Result<()> {
        loop {
            sleep(RETRY_PAUSE).await;
            let rules = &mut self.state.lock().await.rules;
            let were_waiting = rules.makes_clients_wait();
            rules.has_given_up = self.control.has_given_up();
            rules.set(rules.mode()).await?;
            if were_waiting && !rules.makes_clients_wait() {
                let _ = self.control.set(Flag::REFUSED, true);
            }
        }
    }
}

impl MainLoop<'_> {
    /// Ends the fence and replays the stored writes, if the database is up. Returns false if it is down, if it
    /// stops accepting statements, or if a new hold has prevented the replay from starting.
    async fn try_replay(&mut self) -> Result<bool> {
        let listener = self.listener;
        // Check `is_released` after the probe, because the daemon may have begun a new hold meanwhile.
        if !listener.is_database_up().await || !listener.lease.is_released() {
            return Ok(false);
        }
        if let Some(raiser) = self.raiser.take() {
            raiser.end().await?;
        }
        listener.replay(&mut self.progressed_at).await
    }

    /// Reads the daemon's order, and enters the mode that `next_mode` chooses. Returns the mode and the order.
    async fn enter_next_mode(&mut self, is_database_up: bool) -> Result<(Mode, Order)> {
        let listener = self.listener;
        let mut state = listener.state.lock().await;
        let order = listener.lease.order();
        let is_new_hold = matches!(order, Order::Restart(_)) && self.raiser.is_none();
        if is_new_hold {
            self.raiser = Some(FenceRaiser::new(listener));
            // A stalled replay may have let new writes overtake the queue. During a restart, every write
            // must be stored again.
            state.is_overtaking = false;
        }
        // `Leave` means that the daemon no longer needs this listener, or has died.
        if self.raiser.is_some() || order != Order::Leave {
            self.wanted_at = Instant::now();
        }
        let facts = Facts {
            can_fence: listener.upstream.uses_fence_source(),
            have_requests_ended: self
                .raiser
                .as_ref()
                .is_some_and(FenceRaiser::have_requests_ended),
            has_writes: state.has_writes(),
            is_database_up,
            stalled_ms: self.progressed_at.elapsed().as_millis() as u64,
            dismissed_ms: self.wanted_at.elapsed().as_millis() as u64,
        };
        let next = next_mode(state.rules.mode(), &order, facts);
        if next != state.rules.mode() {
            state.enter(next, &listener.lease).await?;
        }
        Ok((next, order))
    }
}
