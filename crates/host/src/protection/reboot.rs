//! Exports the secrets of a node that an operator has drained, keeps that export current, and names
//! what a reboot still loses.

use std::net::SocketAddr;
use std::time::Duration;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::carry::Carry;
use aegis_updates_model::data::reasons::Finding;
use aegis_updates_model::data::unknown::Unknown;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_node::data::procedure::{self, RebootNote};
use aegis_updates_node::host_machine::{DataOutcome, EffectOutput, Failure, FailureKind};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Protector;
use super::carry::vault_written_in;
use super::peers::resolve_one;
use super::session::Session;
use super::sources::route_source;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

impl Protector {
    /// Runs the last part of an operator's drain.
    pub async fn prepare_reboot(&self, time_limit: Millis) -> Result<EffectOutput, Failure> {
        let prepared = timeout(time_limit.as_duration(), self.export_for_reboot()).await;
        let timed_out = |_| Err(Unknown::failed(format!("timed out after {time_limit}")));
        prepared.unwrap_or_else(timed_out).map_err(|why| {
            let kind = match why.is_disk_full() {
                true => FailureKind::DiskFull,
                false => FailureKind::Transient,
            };
            Failure::new(kind, format!("the export of the secrets failed: {why}"))
        })
    }

    async fn export_for_reboot(&self) -> Result<EffectOutput, Unknown> {
        let Ok(aegis) = self.adapter.as_aegis() else {
            return Ok(EffectOutput::Nothing);
        };
        aegis.retry_login();
        if self.adapter.is_countable().await == Some(false) {
            return Ok(EffectOutput::Nothing);
        }
        let mut session = Session::open(self).await?;
        let mut notes = procedure::export_for_reboot(&mut session).await?;
        let neighbors = self.nodes_on_this_host().await;
        // If the database does not respond in time, assume that it replicates.
        if neighbors.len() < self.link.peers().len() && self.replicates(true).await {
            notes.push(RebootNote::ReplicatedWrites);
        }
        notes.extend(
            (!neighbors.is_empty() && self.stop_unit.is_none())
                .then_some(RebootNote::SharedHost(neighbors)),
        );
        let mut unprotected = session.find_unprotected().await;
        unprotected.retain(|it| matches!(it, Finding::Forgotten(_)));
        let reboot_notes = notes.iter().map(ToString::to_string);
        let forgotten = unprotected.iter().map(ToString::to_string);
        Ok(EffectOutput::Data(DataOutcome {
            notes: reboot_notes
                .chain(forgotten)
                .chain(self.balancer_note().await)
                .collect(),
            outlook: notes.iter().map(RebootNote::outlook).max(),
            ..DataOutcome::default()
        }))
    }

    /// Repeats a drained node's export if a secret has changed. Clients that bypass the load balancer
    /// can still write.
    pub(super) async fn refresh_export(&self, carry: &Carry) -> Result<(), Unknown> {
        let applied = self.link.applied().filter(|it| it.is_plan_active);
        let intent = applied.and_then(|it| it.intent);
        if carry.holder().is_none() || intent.is_none_or(|it| it.goal != Goal::Drain) {
            return Ok(());
        }
        let Some(mut session) = Session::try_open(self).await.transpose()? else {
            return Ok(());
        };
        // If the sandbox hides the directory, only a survey of all files would show a change.
        if let Some(Ok(written)) = session.location().map(|it| vault_written_in(&it.path))
            && session.state.records.carry().has_changed(written)
        {
            procedure::export_for_reboot(&mut session).await?;
        }
        Ok(())
    }

    async fn nodes_on_this_host(&self) -> Vec<String> {
        let lookups = self.link.peers().into_iter().map(|peer| async move {
            let address = timeout(RESOLVE_TIMEOUT, resolve_one(&peer.address)).await;
            is_local(address.ok()?.ok()?).then_some(peer.name)
        });
        join_all(lookups).await.into_iter().flatten().collect()
    }
}

/// Whether this machine has the address. The route shows that without sending a packet. A bind
/// does not, because `ip_nonlocal_bind` allows any address.
fn is_local(address: SocketAddr) -> bool {
    route_source(address).is_some_and(|source| source.is_loopback() || source == address.ip())
}
