//! Calls the database's API around a restart: drains the node and undrains it, flushes it, and asks the
//! peer databases whether it has rejoined.
//!
//! A database that leads its peers gives up that role before it stops, in one of two ways. If it holds
//! elections, the host asks it for a *leadership transfer*. If it has a fixed primary and replicas, the
//! host performs a *handover*, which makes a replica the primary.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_host_database::{AdapterError, RejoinEvidence};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_node::host_machine::{EffectOutput, Failure, FailureKind};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::failures::{adapter_failure, timed_out};
use super::hooks::HookPhase;
use super::{Executor, handover};

/// The timeout for marking an Aegis node as drained. Aegis's peers only display that mark, so a slow peer
/// must neither fail nor prolong the drain.
const DRAIN_MARK_TIMEOUT: Duration = Duration::from_millis(500);

impl Executor {
    /// Moves the database's leadership to a peer, and marks the node as drained through the database's API.
    /// Then runs the host's `after_drain` hook, and the `before` command of each of the plan's `hooks`. For
    /// Aegis, a failure to set the mark is ignored (see `DRAIN_MARK_TIMEOUT`).
    pub(super) async fn drain(
        &self,
        hooks: &[HookName],
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        self.require_handover(time_limit).await?;
        let peers = self.link.peers();
        let drained = async {
            self.transfer_leadership().await?;
            self.adapter.drain(&peers).await
        };
        if self.adapter.as_aegis().is_ok() {
            let _ = timeout(DRAIN_MARK_TIMEOUT.min(time_limit.as_duration()), drained).await;
        } else {
            timeout(time_limit.as_duration(), drained)
                .await
                .map_err(|_| timed_out("draining", time_limit))?
                .map_err(adapter_failure)?;
        }
        self.hook_runner.on_drained(time_limit).await?;
        self.hook_runner.run_named(hooks, HookPhase::Before).await?;
        Ok(EffectOutput::Nothing)
    }

    /// Whether the plan stops every node before it starts any. Such a plan transfers no leadership,
    /// because it stops every possible successor too.
    fn is_hard_fork(&self) -> bool {
        let intent = self.link.applied().and_then(|applied| applied.intent);
        intent.is_some_and(|intent| intent.hard_fork)
    }

    /// Performs the handover, if this kind of database needs one. A failure is marked with `is_refusal`. A
    /// rollback ignores other failures of a drain, but after a refusal it does not stop a primary that
    /// still responds.
    ///
    /// Callers must not add a timeout of their own, for two reasons. It would stop waiting for a hanging
    /// handover without aborting it. And its failure would lack `is_refusal`, so a rollback would go on to
    /// stop the primary, which may have the only current data.
    async fn require_handover(&self, time_limit: Millis) -> Result<(), Failure> {
        let Some(http) = handover::required_by(&self.adapter) else {
            return Ok(());
        };
        if self.is_hard_fork() {
            return Ok(());
        }
        let result = self.hand_over(http, time_limit.as_duration()).await;
        result.map_err(|why| Failure {
            is_refusal: true,
            ..Failure::new(
                FailureKind::Transient,
                format!("the database keeps running, because it may have the only current data and its handover failed: {why:#}. \
                     Correct that failure and try again, or make an up-to-date replica the primary with the database's own tools"),
            )
        })
    }

    /// Asks the database for a leadership transfer, so that its stop causes no election. Does nothing in a
    /// hard fork, or for a database that needs a handover instead.
    async fn transfer_leadership(&self) -> Result<(), AdapterError> {
        if self.is_hard_fork() || handover::required_by(&self.adapter).is_some() {
            return Ok(());
        }
        self.adapter.transfer_leadership(&self.link.peers()).await
    }

    pub(super) async fn undrain(&self) -> Result<EffectOutput, Failure> {
        self.adapter.undrain().await.map_err(adapter_failure)?;
        self.hook_runner.on_undrained().await;
        Ok(EffectOutput::Nothing)
    }

    /// Flushes the database's buffered writes. It first repeats the handover or the leadership transfer. If
    /// `hands_over_work` is set, it also asks the database to pass unfinished client work to its next
    /// process.
    pub(super) async fn flush(
        &self,
        time_limit: Millis,
        hands_over_work: bool,
    ) -> Result<EffectOutput, Failure> {
        self.require_handover(time_limit).await?;
        let flushed = async {
            // The database may have been elected leader again since the drain.
            self.transfer_leadership().await?;
            if hands_over_work {
                self.adapter.delegate().await?;
            }
            self.adapter.flush().await
        };
        timeout(time_limit.as_duration(), flushed)
            .await
            .map_err(|_| timed_out("flushing", time_limit))?
            .map_err(adapter_failure)?;
        Ok(EffectOutput::Nothing)
    }

    /// Asks each healthy peer database when it last saw this node. A peer that does not respond
    /// counts as unhealthy and is omitted.
    pub(super) async fn ask_peers(&self, time_limit: Millis) -> Result<EffectOutput, Failure> {
        // With `LocalHealth`, the node's own health check is the evidence that it has rejoined, so no peer
        // is asked.
        if self.adapter.rejoin_evidence() == RejoinEvidence::LocalHealth {
            return Ok(EffectOutput::Peers(BTreeMap::new()));
        }
        let peers = self.link.peers();
        let queries = join_all(peers.iter().map(|peer| self.adapter.ask_peer(peer)));
        let responses = timeout(time_limit.as_duration(), queries)
            .await
            .map_err(|_| timed_out("querying the peer databases", time_limit))?;
        Ok(EffectOutput::Peers(
            responses.into_iter().flatten().collect(),
        ))
    }
}
