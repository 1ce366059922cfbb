//! The executor's actions on the database's traffic: draining the node (taking it out of rotation)
//! and undraining it, waiting for connections to close, flushing, and asking the peer databases
//! whether the node has rejoined.
//!
//! The `adapter` is the client for the database's API. The `protector`, which a host may lack, checks the
//! data around a restart and shuts clients out meanwhile.
//!
//! A database that leads its peers gives up that role before it stops, in one of two ways. If it holds
//! elections, the host asks it for a *leadership transfer*. If it has a fixed primary and replicas, the
//! host performs a *handover*, which makes a replica the primary.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_database::{AdapterError, RejoinEvidence};
use aegis_updates_host_managers::active_clients;
use aegis_updates_host_os::{
    idle_clients, is_local_address, recent_senders, run_blocking, running_requests,
};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_node::host_machine::{EffectOutput, Failure, FailureKind};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::failures::{adapter_failure, process_failure, timed_out};
use super::hooks::HookPhase;
use super::{Executor, handover};

/// Connections are polled, because the kernel sends no notification when one closes.
const CONNECTION_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Most requests end within milliseconds, so the first polls are closer together.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A connection that still sends data this long after the drain is assumed to be a replica's, because a
/// replica sends acknowledgements continuously. A load balancer would have stopped by then.
const REPLICA_AFTER: Duration = Duration::from_secs(2);
/// A load balancer keeps unused connections open, so the drain does not wait for one that has been idle
/// for this long. If a request arrives on it after all, the restart lets that request finish.
const BALANCER_IDLE_MS: u32 = 200;
/// The timeout for marking an Aegis node as drained. Aegis's peers only display that mark, so a slow peer
/// must neither fail nor prolong the drain.
const DRAIN_MARK_TIMEOUT: Duration = Duration::from_millis(500);

impl Executor {
    /// Starts the listener, the process that shuts clients out during the restart, while the node still
    /// serves.
    ///
    /// If the listener will make clients wait instead of refusing them, the drain can skip some of its
    /// waits for load balancers. This function then stores the plan's ID in `clients_wait_in`. With the ID,
    /// it stores whether the operator has drain hooks. Such hooks may control a load balancer, which would
    /// still need time to react.
    pub(super) async fn prepare_listener(&self) {
        let Some((protector, plan)) = self.protector.as_ref().zip(self.link.active_plan()) else {
            return;
        };
        let do_clients_wait = protector.fence.prepare_listener().await == Ok(true);
        let config = self.hook_runner.load_config().await;
        // If the configuration cannot be read, assume that it has drain hooks.
        let has_hooks =
            !config.is_ok_and(|(_, it)| it.after_drain.is_empty() && it.after_undrain.is_empty());
        self.clients_wait_in
            .send_replace(do_clients_wait.then_some((plan.id, has_hooks)));
    }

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
        let Some(http) = handover::required_by(&self.adapter).filter(|_| !self.is_hard_fork())
        else {
            return Ok(());
        };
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

    /// Waits for the running requests, and for the load balancers' connections to close. Other
    /// connections are not awaited, because a client's pool never closes them.
    pub(super) async fn wait_for_requests_and_balancers(
        &self,
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        let balancers = self
            .protector
            .iter()
            .flat_map(|it| it.site.readiness.balancer_addresses());
        let mut balancers = BTreeSet::from_iter(balancers);
        if balancers.is_empty() {
            return self.wait_for_requests(time_limit).await;
        }
        // The known addresses are those from which balancers poll the daemon. A balancer on this host may
        // reach the database from the loopback address instead.
        if balancers.iter().any(|it| is_local_address(*it)) {
            balancers.insert(Ipv4Addr::LOCALHOST.into());
        }
        let (requests, closed) = tokio::join!(
            self.wait_for_requests(time_limit),
            self.wait_drained(time_limit, Some(&balancers))
        );
        requests.and(closed)
    }

    /// Waits for the requests that are running now. If they cannot be listed, it waits for all
    /// connections instead.
    async fn wait_for_requests(&self, time_limit: Millis) -> Result<EffectOutput, Failure> {
        let (started, port) = (Instant::now(), self.paths.port);
        let Ok(Some(database)) = self.process.find_process().await else {
            return self.wait_drained(time_limit, None).await;
        };
        let list = || run_blocking(move || running_requests(port, database.pid));
        let Ok(mut awaited) = list().await else {
            return self.wait_drained(time_limit, None).await;
        };
        while !awaited.is_empty() {
            if started.elapsed() + CONNECTION_POLL_INTERVAL >= time_limit.as_duration() {
                let operation = format!("waiting for {} requests to finish", awaited.len());
                return Err(timed_out(&operation, time_limit));
            }
            sleep(poll_delay(started)).await;
            if let Ok(running) = list().await {
                // If the client and the database have both sent data since the first listing, the awaited
                // request has finished, and the connection now carries a later one.
                awaited.retain(|client, first| {
                    running
                        .get(client)
                        .is_some_and(|now| !now.has_exchanged_since(*first))
                });
            }
        }
        Ok(EffectOutput::Nothing)
    }

    /// Waits until the database has no active client connections. A stopped database has none. `only_from`
    /// may list the addresses of load balancers. Then only their connections count, and only while they are
    /// not idle.
    pub(super) async fn wait_drained(
        &self,
        time_limit: Millis,
        only_from: Option<&BTreeSet<IpAddr>>,
    ) -> Result<EffectOutput, Failure> {
        let (started, port) = (Instant::now(), self.paths.port);
        let deadline = started + time_limit.as_duration();
        // Ignore this daemon's probes, which may run in child processes, and the database's own
        // connections. For example, etcd serves its JSON API through a connection to itself.
        let mut ignored = vec![std::process::id()];
        if let Ok(Some(database)) = self.process.find_process().await {
            ignored.push(database.pid);
        }
        let mut clients = active_clients(port, ignored.clone())
            .await
            .map_err(process_failure)?;
        if clients.is_empty() {
            return Ok(EffectOutput::Nothing);
        }
        let mut initial = BTreeSet::from_iter(clients.clone());
        let peers = self.replicating_hosts().await;
        loop {
            // A database with its own replication log (`has_own_log`) has replicas whose connections
            // never close. Stop waiting for the peers' connections that keep sending.
            if self.adapter.has_own_log()
                && let Some(period) = started.elapsed().checked_sub(REPLICA_AFTER)
            {
                let senders = run_blocking(move || recent_senders(port, period)).await;
                initial = &initial - &senders.unwrap_or_default();
            }
            if let Some(balancers) = only_from {
                clients.retain(|it| balancers.contains(&it.ip().to_canonical()));
                if let Ok(idle) = run_blocking(move || idle_clients(port, BALANCER_IDLE_MS)).await {
                    clients.retain(|it| !idle.contains(it));
                }
            }
            let connection_count = count_awaited(&clients, &initial, &peers);
            if connection_count == 0 {
                return Ok(EffectOutput::Nothing);
            }
            if Instant::now() + CONNECTION_POLL_INTERVAL >= deadline {
                let operation = format!("waiting for {connection_count} connections to close");
                return Err(timed_out(&operation, time_limit));
            }
            sleep(poll_delay(started)).await;
            clients = active_clients(port, ignored.clone())
                .await
                .map_err(process_failure)?;
        }
    }

    /// Returns the hosts whose databases may replicate through this one's client port.
    async fn replicating_hosts(&self) -> BTreeSet<IpAddr> {
        let replicates = self.adapter.as_aegis().is_ok() || self.adapter.has_own_log();
        let peers = self.link.peers().into_iter().filter(|_| replicates);
        let resolved = join_all(peers.map(|peer| tokio::net::lookup_host(peer.address))).await;
        let mut hosts: BTreeSet<IpAddr> = resolved
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.ip())
            .collect();
        hosts.extend(
            self.protector
                .iter()
                .flat_map(|it| it.standby.peer_sources()),
        );
        // A peer that listens on any loopback address connects from 127.0.0.1.
        if self.adapter.has_own_log() && hosts.iter().any(IpAddr::is_loopback) {
            hosts.insert(Ipv4Addr::LOCALHOST.into());
        }
        hosts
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

/// Returns the pause before the next poll, which grows with the time that has been waited.
fn poll_delay(started: Instant) -> Duration {
    (started.elapsed() / 2).clamp(FIRST_POLL_INTERVAL, CONNECTION_POLL_INTERVAL)
}

/// Counts the connections that a drain waits for.
///
/// `clients` are the connections that are open now, and `initial` are those that were open when the wait
/// began. `peers` are the hosts of the peer databases.
///
/// An Aegis peer opens a new connection for each SQL write, even to a drained node, so a wait for every
/// connection from `peers` would never end. A connection from a peer's host therefore counts only if it is
/// in `initial`. It must count then, because it may come from a load balancer on that host.
fn count_awaited(
    clients: &[SocketAddr],
    initial: &BTreeSet<SocketAddr>,
    peers: &BTreeSet<IpAddr>,
) -> usize {
    let is_awaited = |it: &&SocketAddr| initial.contains(it) || !peers.contains(&it.ip());
    clients.iter().filter(is_awaited).count()
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_ignores_only_the_later_connections_of_peers() {
        let [first, later, client] = ["192.0.2.1:1", "192.0.2.1:2", "192.0.2.9:1"]
            .map(|it| it.parse::<SocketAddr>().unwrap());
        let count = |it| count_awaited(&[it], &[first].into(), &[first.ip()].into());
        assert_eq!([first, later, client].map(count), [1, 0, 1]);
    }
}
