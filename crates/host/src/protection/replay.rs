//! The daemon's side of the listener, a helper process that refuses clients and stores the peers'
//! replicated writes during a restart. This file starts the listener, keeps it alive, triggers the
//! replay and reads its report. It then compares the row counts with the peers' to detect missed
//! writes.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_core::host_machine::DataOutcome;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, sleep_until};

use super::Protector;
use super::session::Session;
use super::state::{RowGaps, State, WriteHold};
use crate::helper::Job;
use crate::helper::listener::{Control, Settings};
use crate::process::launch::argument;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long Aegis retries an outgoing replicated write.
const REPLICATION_RETRIES: Duration = Duration::from_millis(600);
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// How long one attempt waits for the replay. The host state machine retries until its own
/// deadline.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times row counts are compared. Writes in flight make them differ for a moment, so a
/// difference must persist.
const ROW_COMPARISONS: usize = 5;
const ROW_COMPARISON_PAUSE: Duration = Duration::from_millis(200);

impl Session<'_> {
    /// Fails if peers replicate to this node and this host cannot run the listener.
    pub(super) async fn check_listener(&mut self) -> Result<(), Unknown> {
        match self.listener_settings().await? {
            Some(settings) if !settings.peers.is_empty() => {
                let probed = self.protector.helper.run(Job::ProbeListener).await;
                let is_probed = &self.protector.memory.is_listener_probed;
                is_probed.store(probed.is_ok(), Ordering::Relaxed);
                probed
            }
            _ => Ok(()),
        }
    }

    /// Makes the listener refuse clients and store replicated writes. Fails only if such writes
    /// would be missed.
    pub(super) async fn start_listener(&mut self) -> Result<(), Unknown> {
        let (protector, control) = (self.protector, self.protector.control());
        // An earlier attempt's settings are reused.
        let settings = match &self.state.hold {
            Some(hold) => hold.listener.clone(),
            None => match self.listener_settings().await? {
                Some(settings) => settings,
                None => return Ok(()),
            },
        };
        let start = async {
            if self.state.hold.is_none() {
                if !protector
                    .memory
                    .is_listener_probed
                    .swap(false, Ordering::Relaxed)
                {
                    protector.helper.run::<()>(Job::ProbeListener).await?;
                }
                control.clear_report().map_err(Unknown::failed)?;
                let row_gaps = match settings.peers.is_empty() {
                    true => RowGaps::new(),
                    false => protector.row_gaps(&RowGaps::new()).await,
                };
                let listener = settings.clone();
                self.state.hold = Some(WriteHold { listener, row_gaps });
                self.persist().await?;
            }
            protector
                .memory
                .is_listener_idle
                .store(false, Ordering::Relaxed);
            control.hold().map_err(Unknown::failed)?;
            let is_ready = |control: &Control| {
                control.is_intercepting_writes()
                    && (!settings.refuses_clients || control.fence().is_some())
            };
            protector
                .await_listener(&settings, START_TIMEOUT, is_ready)
                .await
        };
        match start.await {
            Err(why) if settings.peers.is_empty() => {
                tracing::warn!(%why, "cannot refuse clients during the restart");
                Ok(())
            }
            result => result,
        }
    }

    /// Waits until the last client's write has had its time to reach the peers.
    pub(super) async fn await_outgoing_writes(&self) {
        if let Some(at) = self.shut_out_at.filter(|_| self.state.replicates) {
            sleep_until(at + REPLICATION_RETRIES).await;
        }
    }

    /// Lets the listener replay the stored writes and waits for it to finish. Pauses the plan if
    /// any writes were dropped.
    pub(super) async fn replay(&mut self) -> Result<DataOutcome, Unknown> {
        let Some(hold) = self.state.hold.clone() else {
            return Ok(DataOutcome::default());
        };
        let (protector, control) = (self.protector, self.protector.control());
        control.release().map_err(Unknown::failed)?;
        protector
            .await_listener(&hold.listener, REPLAY_TIMEOUT, Control::is_finished)
            .await?;
        let mut outcome = DataOutcome::default();
        if !hold.listener.peers.is_empty() {
            let report = control.report().map_err(Unknown::failed)?;
            outcome.notes = report.notes(&control.skipped_directory());
            outcome
                .notes
                .extend(protector.new_row_gaps(&hold.row_gaps).await);
            (outcome.pause, outcome.lost) = (report.dropped > 0, report.lost());
        }
        self.state.hold = None;
        self.persist().await?;
        Ok(outcome)
    }

    /// Returns the listener's settings, or `None` if it has nothing to do. The peers are those in
    /// the database's `--peers` argument and the other cluster members.
    async fn listener_settings(&mut self) -> Result<Option<Settings>, Unknown> {
        let protector = self.protector;
        if !protector.adapter.can_refuse_clients() {
            return Ok(None);
        }
        // A database that does not respond is taken to be as it was last seen.
        if let Some(replicates) = protector.adapter.accepts_replication().await {
            self.state.replicates = replicates;
            self.persist().await?;
        }
        let launch = self.state.last_launch();
        let arguments = launch.map_or(&[][..], |launch| &launch.arguments);
        let argument_peers = argument(arguments, &["--peers"]).unwrap_or_default();
        let argument_peers = argument_peers.split(',').map(|peer| peer.trim().to_owned());
        let members = protector.link.peers().into_iter().map(|peer| peer.address);
        let names: BTreeSet<String> = argument_peers
            .chain(members)
            .filter(|peer| self.state.replicates && !peer.is_empty())
            .collect();
        let mut peers = BTreeSet::new();
        // A peer whose name does not resolve may have been removed, and must not block the others.
        let resolved = join_all(names.iter().map(lookup_host)).await;
        for addresses in resolved.into_iter().flatten() {
            peers.extend(addresses.map(|address| address.ip()));
        }
        if peers.is_empty() && !names.is_empty() {
            return Err(Unknown::failed("no peer address resolves"));
        }
        // Connections to any loopback address come from these two.
        if peers.iter().any(IpAddr::is_loopback) {
            peers.extend([
                IpAddr::from(Ipv4Addr::LOCALHOST),
                Ipv6Addr::LOCALHOST.into(),
            ]);
        }
        let database = resolve_one(&protector.address).await?;
        let bind = match argument(arguments, &["--host", "-H"]) {
            Some(host) => resolve_one(&format!("{host}:0")).await?.ip(),
            None => database.ip(),
        };
        // The daemon's own requests are recognized by an IPv4 loopback address.
        let refuses_clients = database.is_ipv4()
            && (bind.is_ipv4() || bind.is_unspecified())
            && std::net::UdpSocket::bind((database.ip(), 0)).is_ok();
        Ok((refuses_clients || !peers.is_empty()).then_some(Settings {
            database,
            bind,
            peers,
            refuses_clients,
        }))
    }
}

impl Protector {
    pub(super) fn control(&self) -> Control {
        Control::new(&self.helper.directory)
    }

    /// Renews the listener's lease, and restarts a listener that was killed.
    pub(super) async fn maintain_listener(&self) -> Result<(), Unknown> {
        let is_idle = &self.memory.is_listener_idle;
        if is_idle.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let state = State::load(&self.helper).await;
        if !state.as_ref().is_ok_and(|state| state.hold.is_none()) {
            is_idle.store(false, Ordering::Relaxed);
        }
        self.helper.clean_up().await?;
        let Some(hold) = state?.hold else {
            return Ok(());
        };
        let control = self.control();
        control.renew_lease().map_err(Unknown::failed)?;
        if control.was_interrupted() {
            self.helper.spawn(Job::Listen(hold.listener)).await?;
        }
        Ok(())
    }

    /// Starts the listener if necessary, and waits until `is_done` returns true.
    async fn await_listener(
        &self,
        settings: &Settings,
        timeout: Duration,
        is_done: impl Fn(&Control) -> bool,
    ) -> Result<(), Unknown> {
        let (control, deadline) = (self.control(), Instant::now() + timeout);
        let mut is_started = false;
        while !is_done(&control) {
            if !is_started && !control.is_running() {
                // Discard the error of an earlier listener.
                control.take_error();
                self.helper.spawn(Job::Listen(settings.clone())).await?;
                is_started = true;
            }
            if let Some(error) = control.take_error() {
                return Err(Unknown::failed(error));
            }
            if Instant::now() >= deadline {
                return Err(Unknown::failed(format!(
                    "the write listener has {} statements left",
                    control.pending_count()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Describes each table whose difference from a peer has changed since before the restart.
    async fn new_row_gaps(&self, before: &RowGaps) -> Vec<String> {
        let mut notes = Vec::new();
        for (peer, tables) in self.row_gaps(before).await {
            for (table, gap) in tables {
                if before.get(&peer).and_then(|before| before.get(&table)) != Some(&gap) {
                    let direction = if gap < 0 { "fewer" } else { "more" };
                    notes.push(format!(
                        "table {table} has {} {direction} rows than on {peer}",
                        gap.abs()
                    ));
                }
            }
        }
        notes
    }

    /// Returns the tables whose row count differs from a peer's by the same amount in every
    /// comparison. Stops early once the differences equal `known`.
    async fn row_gaps(&self, known: &RowGaps) -> RowGaps {
        let mut gaps = self.compare_rows().await;
        for _ in 1..ROW_COMPARISONS {
            if gaps.is_empty() || gaps == *known {
                break;
            }
            sleep(ROW_COMPARISON_PAUSE).await;
            let next = self.compare_rows().await;
            gaps.retain(|peer, tables| {
                let later = next.get(peer);
                tables.retain(|table, gap| later.and_then(|later| later.get(table)) == Some(gap));
                !tables.is_empty()
            });
        }
        gaps
    }

    /// Returns this node's row count minus each peer's, for the tables where they differ.
    async fn compare_rows(&self) -> RowGaps {
        let peers = self.link.peers();
        let peer_counts = join_all(
            peers
                .iter()
                .map(|peer| self.adapter.row_counts(&peer.address)),
        );
        let (Some(local_counts), peer_counts) =
            tokio::join!(self.adapter.row_counts(&self.address), peer_counts)
        else {
            return RowGaps::new();
        };
        let mut gaps = RowGaps::new();
        for (peer, tables) in peers
            .iter()
            .zip(&peer_counts)
            .filter_map(|(peer, tables)| Some((peer, tables.as_ref()?)))
        {
            for table in local_counts.keys().chain(tables.keys()) {
                let [local_count, peer_counts] = [&local_counts, tables]
                    .map(|rows| rows.get(table).map_or(0, |n| n.cast_signed()));
                if local_count != peer_counts {
                    gaps.entry(peer.name.clone())
                        .or_default()
                        .insert(table.clone(), local_count - peer_counts);
                }
            }
        }
        gaps
    }
}

/// Resolves `host:port`, and prefers IPv4 because `localhost` often lists both families.
pub(crate) async fn resolve_one(address: &str) -> Result<SocketAddr, Unknown> {
    let addresses = lookup_host(address)
        .await
        .map_err(|error| Unknown::failed(format!("cannot resolve {address}: {error}")))?;
    addresses
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| Unknown::failed(format!("{address} has no IP address")))
}
