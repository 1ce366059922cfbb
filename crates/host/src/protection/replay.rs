//! The daemon's side of the write listener, a helper process that stores the peers' replicated
//! writes while the database is down. This file starts the listener, keeps it alive, triggers the
//! replay and reads its report. It then compares the row counts with the peers' to detect missed
//! writes.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use aegis_updates_core::host_machine::{DataOutcome, DataTask};
use aegis_updates_core::plans::data_policy::REPLICATED_WRITES;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use super::Protector;
use super::helper::Job;
use super::listener::{Control, Settings};
use super::state::{Baseline, RowGaps, WriteHold};
use super::verdict::accept_flag;
use crate::process::launch::argument;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// How long one attempt waits for the replay. The host state machine retries until its own
/// deadline.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(10);
/// How many times row counts are compared. Writes in flight make them differ for a moment, so a
/// difference must persist.
const ROW_COMPARISONS: usize = 5;
const ROW_COMPARISON_PAUSE: Duration = Duration::from_millis(200);

impl Protector {
    fn control(&self) -> Control {
        Control::new(&self.helper.directory)
    }

    /// Whether the listener is running and receives the peers' writes.
    pub(super) fn is_intercepting_writes(&self) -> bool {
        self.control().is_intercepting_writes()
    }

    /// Fails before any node is drained if this host needs the listener and cannot run it.
    pub(super) async fn check_listener(
        &self,
        task: &DataTask,
        live: &Baseline,
    ) -> Result<(), String> {
        let check = async {
            match self.listener_settings(live).await? {
                Some(_) => self.helper.run(Job::ProbeListener).await,
                None => Ok(()),
            }
        };
        check
            .await
            .or_else(|why| without_listener(task, &why).map(drop))
    }

    /// Redirects replicated writes to the listener, and returns `None`. If that fails but the plan
    /// accepts losing those writes, returns a note for the operator.
    pub(super) async fn hold_writes(
        &self,
        task: &DataTask,
        baseline: &Baseline,
    ) -> Result<Option<String>, String> {
        let attempt = async {
            // Reuse the settings of an earlier attempt. Otherwise save them, together with the row
            // count differences that exist before the restart.
            let hold = match self.load_state().await?.hold {
                Some(hold) => hold,
                None => {
                    let Some(listener) = self.listener_settings(baseline).await? else {
                        return Ok(());
                    };
                    self.helper.run::<()>(Job::ProbeListener).await?;
                    self.control().clear_report()?;
                    let row_gaps = self.row_gaps(&RowGaps::new()).await;
                    let hold = WriteHold { listener, row_gaps };
                    self.update_state(|state| state.hold = Some(hold.clone()))
                        .await?;
                    hold
                }
            };
            self.may_hold_writes.store(true, Ordering::Relaxed);
            self.control().hold()?;
            self.await_listener(
                &hold.listener,
                START_TIMEOUT,
                Control::is_intercepting_writes,
            )
            .await
        };
        match attempt.await {
            Ok(()) => Ok(None),
            Err(why) => without_listener(task, &why).map(Some),
        }
    }

    /// Lets the listener replay the stored writes and waits for it to finish. Pauses the plan if
    /// any writes were dropped.
    pub(super) async fn replay(&self) -> Result<DataOutcome, String> {
        let Some(hold) = self.load_state().await?.hold else {
            return Ok(DataOutcome::default());
        };
        // The replay changes the data, so the record counts from before the stop are no longer
        // exact.
        self.update_state(|state| {
            state
                .restart
                .iter_mut()
                .for_each(|restart| restart.is_exact = false)
        })
        .await?;
        let control = self.control();
        control.release()?;
        self.await_listener(&hold.listener, REPLAY_TIMEOUT, Control::is_finished)
            .await?;
        let report = control.report()?;
        let mut notes = report.notes(&control.skipped_directory());
        // Note each table whose difference from a peer has changed since before the restart.
        for (peer, tables) in self.row_gaps(&hold.row_gaps).await {
            let before = hold.row_gaps.get(&peer);
            for (table, gap) in tables {
                if before
                    .and_then(|before| before.get(&table))
                    .is_none_or(|before| *before != gap)
                {
                    let direction = if gap < 0 { "fewer" } else { "more" };
                    notes.push(format!(
                        "table {table} has {} {direction} rows than on {peer}",
                        gap.abs()
                    ));
                }
            }
        }
        self.update_state(|state| state.hold = None).await?;
        Ok(DataOutcome {
            notes,
            pause: report.dropped > 0,
            ..DataOutcome::default()
        })
    }

    /// Called every second. Renews the listener's lease, and restarts a listener that was killed.
    pub async fn maintain_listener(&self) {
        // The flag is set again below if writes are still being stored.
        if !self.may_hold_writes.swap(false, Ordering::Relaxed) {
            return;
        }
        let result = async {
            self.helper.clean_up().await?;
            let Some(hold) = self.load_state().await?.hold else {
                return Ok(());
            };
            self.may_hold_writes.store(true, Ordering::Relaxed);
            let control = self.control();
            control.renew_lease()?;
            if control.was_interrupted() {
                self.helper.spawn(Job::Listen(hold.listener)).await
            } else {
                Ok(())
            }
        };
        if let Err(why) = result.await {
            tracing::warn!(why, "cannot maintain the data checks");
        }
    }

    /// Starts the listener if necessary, and waits until `is_done` returns true.
    async fn await_listener(
        &self,
        settings: &Settings,
        timeout: Duration,
        is_done: fn(&Control) -> bool,
    ) -> Result<(), String> {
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
                return Err(error);
            }
            if Instant::now() >= deadline {
                return Err(format!(
                    "the write listener has {} statements left",
                    control.pending_count()
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the listener's addresses, or `None` if no peer replicates to this node. The peers
    /// are those in the database's `--peers` argument and the other cluster members.
    async fn listener_settings(&self, baseline: &Baseline) -> Result<Option<Settings>, String> {
        let arguments = &baseline.launch.arguments;
        let argument_peers = argument(arguments, &["--peers"]).unwrap_or_default();
        let argument_peers = argument_peers.split(',').map(|peer| peer.trim().to_owned());
        let members = self.link.peers().into_iter().map(|peer| peer.address);
        let names: BTreeSet<String> = argument_peers
            .chain(members)
            .filter(|peer| !peer.is_empty())
            .collect();
        if !baseline.replicates || names.is_empty() {
            return Ok(None);
        }
        let mut peers = BTreeSet::new();
        // A peer whose name does not resolve may have been removed, and must not block the others.
        for resolved in join_all(names.iter().map(lookup_host))
            .await
            .into_iter()
            .flatten()
        {
            peers.extend(resolved.map(|address| address.ip()));
        }
        if peers.is_empty() {
            return Err("no peer address resolves".to_owned());
        }
        // Connections to any loopback address come from these two.
        if peers.iter().any(IpAddr::is_loopback) {
            peers.extend([
                IpAddr::from(Ipv4Addr::LOCALHOST),
                Ipv6Addr::LOCALHOST.into(),
            ]);
        }
        let database = resolve_one(&self.address).await?;
        let bind = match argument(arguments, &["--host", "-H"]) {
            Some(host) => resolve_one(&format!("{host}:0")).await?.ip(),
            None => database.ip(),
        };
        Ok(Some(Settings {
            database,
            bind,
            peers,
        }))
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

/// Returns a note if the plan may proceed without the listener, and an error otherwise.
fn without_listener(task: &DataTask, why: &str) -> Result<String, String> {
    let problem =
        format!("this host cannot store replicated writes while the database is down: {why}");
    if task.policy.recovery || task.policy.accepts(REPLICATED_WRITES) {
        return Ok(problem);
    }
    let flag = accept_flag(&task.policy, [REPLICATED_WRITES].into_iter());
    Err(format!("{problem}. To proceed anyway, add {flag}"))
}

/// Resolves `host:port`, and prefers IPv4 because `localhost` often lists both families.
pub async fn resolve_one(address: &str) -> Result<SocketAddr, String> {
    let addresses = lookup_host(address)
        .await
        .map_err(|error| format!("cannot resolve {address}: {error}"))?;
    addresses
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| format!("{address} has no IP address"))
}
