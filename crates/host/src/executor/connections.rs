//! Waits until the clients of a drained node have finished their requests or disconnected.
//!
//! Some connections never close, such as a replica's or an unused one in a pool. Most of this file decides
//! which connections are worth waiting for.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_managers::active_clients;
use aegis_updates_host_os::{
    idle_clients, is_local_address, recent_senders, run_blocking, running_requests,
};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_node::host_machine::{EffectOutput, Failure};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::Executor;
use super::failures::{process_failure, timed_out};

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

/// The connections that a wait covers.
#[derive(Clone, Copy)]
enum Awaited<'a> {
    AllClients,
    /// Only those from the addresses of load balancers, and only while they are not idle.
    Balancers(&'a BTreeSet<IpAddr>),
}

impl Executor {
    /// Waits until the clients have disconnected. With `only_running`, it waits only for the requests in
    /// progress and the load balancers' connections. The wait also ends if the database hangs, because its
    /// requests would never finish.
    pub(super) async fn wait_for_clients(
        &self,
        time_limit: Millis,
        only_running: bool,
    ) -> Result<EffectOutput, Failure> {
        let clients = async {
            if only_running {
                self.wait_for_requests_and_balancers(time_limit).await
            } else {
                self.wait_for_connections(time_limit, Awaited::AllClients)
                    .await
            }
        };
        let Some(protector) = &self.protector else {
            return clients.await;
        };
        tokio::select! {
            result = clients => result,
            _ = protector.silence.await_hang() => Ok(EffectOutput::Nothing),
        }
    }

    /// Waits for the running requests, and for the load balancers' connections to close. Other
    /// connections are not awaited, because a client's pool never closes them.
    async fn wait_for_requests_and_balancers(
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
            self.wait_for_connections(time_limit, Awaited::Balancers(&balancers))
        );
        requests.and(closed)
    }

    /// Waits for the requests that are running now. If they cannot be listed, it waits for all
    /// connections instead.
    async fn wait_for_requests(&self, time_limit: Millis) -> Result<EffectOutput, Failure> {
        let started = Instant::now();
        let port = self.paths.port;
        let wait_for_all = || self.wait_for_connections(time_limit, Awaited::AllClients);
        let Ok(Some(database)) = self.process.find_process().await else {
            return wait_for_all().await;
        };
        let list = || run_blocking(move || running_requests(port, database.pid));
        let Ok(mut awaited) = list().await else {
            return wait_for_all().await;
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

    /// Waits until the database has no active client connections. A stopped database has none.
    async fn wait_for_connections(
        &self,
        time_limit: Millis,
        awaited: Awaited<'_>,
    ) -> Result<EffectOutput, Failure> {
        let started = Instant::now();
        let port = self.paths.port;
        let deadline = started + time_limit.as_duration();
        // Ignore this daemon's probes, which may run in child processes, and the database's own
        // connections. For example, etcd serves its JSON API through a connection to itself.
        let mut ignored = vec![std::process::id()];
        if let Ok(Some(database)) = self.process.find_process().await {
            ignored.push(database.pid);
        }
        let list_clients = || active_clients(port, ignored.clone());
        let mut clients = list_clients().await.map_err(process_failure)?;
        if clients.is_empty() {
            return Ok(EffectOutput::Nothing);
        }
        // A connection from a peer's host is awaited only while it is in `initial` (see `count_awaited`).
        let mut initial = BTreeSet::from_iter(clients.clone());
        let peers = self.replicating_hosts().await;
        loop {
            // A database with its own replication log (`has_own_log`) has replicas whose connections
            // never close. For example, 5 s into the wait, those that have sent data in the last 3 s count as
            // replicas' connections, and leave `initial`.
            if self.adapter.has_own_log()
                && let Some(period) = started.elapsed().checked_sub(REPLICA_AFTER)
            {
                let senders = run_blocking(move || recent_senders(port, period)).await;
                initial = &initial - &senders.unwrap_or_default();
            }
            if let Awaited::Balancers(balancers) = awaited {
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
            clients = list_clients().await.map_err(process_failure)?;
        }
    }

    /// Returns the hosts whose databases may replicate through this one's client port.
    async fn replicating_hosts(&self) -> BTreeSet<IpAddr> {
        let replicates = self.adapter.as_aegis().is_ok() || self.adapter.has_own_log();
        let mut hosts = BTreeSet::new();
        if replicates {
            let peers = self.link.peers().into_iter();
            let lookups = join_all(peers.map(|peer| tokio::net::lookup_host(peer.address))).await;
            for addresses in lookups.into_iter().filter_map(Result::ok) {
                hosts.extend(addresses.map(|it| it.ip()));
            }
        }
        if let Some(protector) = &self.protector {
            hosts.extend(protector.standby.peer_sources());
        }
        // A peer that listens on any loopback address connects from 127.0.0.1.
        if self.adapter.has_own_log() && hosts.iter().any(IpAddr::is_loopback) {
            hosts.insert(Ipv4Addr::LOCALHOST.into());
        }
        hosts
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
