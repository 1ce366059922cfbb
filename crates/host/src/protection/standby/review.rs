//! Finds out whether a node really missed replicated writes while its database was down.
//!
//! An *outage* is a time in which the database was down and no listener ran, as in a reboot. For each, the
//! host notes a *possible loss*: an unknown number of writes may be missing.
//!
//! Before the host reports that loss to the cluster, the *review* tries to rule it out. It compares a
//! digest of each peer's SQL files with the digest from before the outage. If no digest has changed, no
//! write was missed. Otherwise the tables' row counts may show gaps, which are rows that this node lacks.
//!
//! This file gathers that evidence, and `data::missed_writes` in the `node` crate returns the verdict.
//! `advance_review` runs after each sample, the periodic check for an outage:
//!
//! | `Record::review` | What `advance_review` does | The state ends |
//! |---|---|---|
//! | `None` | Keeps the peers' digests up to date | When a sample finds an outage |
//! | `Open` | Waits for the outage to end, then asks the peers. Meanwhile the possible loss appears only in the host's health samples | With the verdict |
//! | `Closed` | Ignores the rest of the outage, so that a loss that an operator has acknowledged is not reported again | When the outage is over |

use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_node::data::missed_writes::{
    Evidence, PeersSql, SqlDigests, Verdict, judge_ended, judge_ongoing,
};
use aegis_updates_node::data::replication::{Note, possible_loss};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::Standby;
use super::record::RecordGuard;
use crate::cluster_link::ClusterLink;
use crate::protection::listener_start::POLL_INTERVAL;
use crate::protection::peers::replication_targets;
use crate::protection::rows::compare_for_plan;
use crate::protection::state::State;

/// How often the digests are read during a plan. Each reading makes every peer read its SQL files.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// The pause before the peers are asked again for a digest or row counts that they could not provide.
const RETRY_PAUSE: Duration = Duration::from_millis(2_100);
/// How long a drain keeps asking for missing digests. A peer has no digest for two seconds after a
/// write, and for two seconds after a periodic save, which may follow that write.
const DRAIN_RETRY_TIME: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Review {
    /// The verdict is pending. The outage is the only cause of the possible loss in
    /// `Record::unreported`, so a verdict that nothing was missed may remove that loss.
    Open,
    /// The loss will be reported: the verdict has confirmed it or could not rule it out, or it has
    /// another cause too.
    Closed,
}

/// The review's timers and its background task. They are not stored, so a restarted daemon begins every
/// wait again.
#[derive(Default)]
pub(super) struct Waits {
    /// The task that is reading the peers' digests.
    refresh: Option<JoinHandle<SqlDigests>>,
    /// When the last such task started.
    refreshed_at: Option<Instant>,
    /// When the open review first saw the outage going on.
    ongoing_since: Option<Instant>,
    /// When the open review first saw that the outage was over.
    ended_at: Option<Instant>,
    /// When the open review last asked the peers.
    asked_at: Option<Instant>,
}

/// Starts the timer if necessary, and returns how long it has run.
fn elapsed_ms(since: &mut Option<Instant>) -> u64 {
    since.get_or_insert_with(Instant::now).elapsed().as_millis() as u64
}

/// Asks every peer for its digest. A peer that provides none is left out.
async fn read_digests(link: &dyn ClusterLink) -> SqlDigests {
    let requests = link.peers().into_iter().map(|peer| async move {
        let digest = link.sql_digest_of(&peer).await?;
        Some((peer.name, digest))
    });
    SqlDigests(join_all(requests).await.into_iter().flatten().collect())
}

impl Standby {
    /// Reads the peers' digests when an operator drains this node, and asks again for missing ones. The
    /// host may be rebooted before the periodic reading has run, and the review of that outage needs
    /// digests from before it.
    pub(super) async fn read_digests_for_drain(&self) -> SqlDigests {
        let link = &*self.site.link;
        let deadline = Instant::now() + DRAIN_RETRY_TIME;
        let mut digests = read_digests(link).await;
        while digests.0.len() < link.peers().len() && Instant::now() < deadline {
            sleep(RETRY_PAUSE).await;
            digests.0.extend(read_digests(link).await.0);
        }
        digests
    }

    /// Returns once no review is open.
    pub(super) async fn await_verdict(&self) -> Result<(), DataError> {
        while self.lock_record().await?.is_review_open() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl RecordGuard<'_> {
    pub(super) fn is_review_open(&self) -> bool {
        self.review == Some(Review::Open)
    }

    pub(super) fn open_review(&mut self) {
        self.review = Some(Review::Open);
        // Also discard a reading of the peers' digests that is still running. Those digests may include
        // writes from the outage. Stored as the state before the outage, they would hide these writes.
        self.cache.waits = Waits::default();
    }

    /// Whether the outage is over: the database is up, and the listener is not diverting the peers' writes
    /// and has none left to deliver.
    pub(super) fn is_up_to_date(&self) -> bool {
        !self.outage_detector.is_down() && self.is_listener_idle()
    }

    /// Performs the action in the table at the top of this file. The caller must take a sample first,
    /// so that `is_up_to_date` is current.
    pub(super) async fn advance_review(&mut self) -> Result<(), DataError> {
        // If no peer replicates to this node, it cannot miss writes.
        if self.listener_with_peers().is_none() {
            self.review = None;
            return Ok(());
        }
        let is_outage_over = self.is_up_to_date();
        if is_outage_over && self.review.is_some() {
            // If the listener was killed during the outage, its report on undelivered writes describes this
            // same outage. Collect that report now, so that the verdict covers it. Collected later, it
            // would count as a second loss.
            self.collect_report().await?;
        }
        match self.review {
            None if is_outage_over => self.refresh_digests().await,
            // The possible loss has already left `unreported`, so there is nothing left to review.
            Some(Review::Open) if !self.has_possible_loss() => self.review = None,
            Some(Review::Open) => {
                if let Some(verdict) = self.judge(is_outage_over).await? {
                    self.apply(verdict);
                }
            }
            Some(Review::Closed) if is_outage_over => self.review = None,
            None | Some(Review::Closed) => {}
        }
        Ok(())
    }

    /// During a plan, reads the peers' digests every `REFRESH_INTERVAL`. One call starts a background task,
    /// and a later call stores its result, so a slow peer does not delay the samples.
    ///
    /// The caller has just seen that no outage occurred while the task ran, so this node has every write
    /// that these digests include.
    async fn refresh_digests(&mut self) {
        let link = self.site.link.clone();
        let waits = &mut self.cache.waits;
        if let Some(refresh) = waits.refresh.take_if(|it| it.is_finished()) {
            let digests = refresh.await.unwrap_or_default();
            self.peer_digests.0.extend(digests.0);
            return;
        }
        let is_due = waits
            .refreshed_at
            .is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
        if is_due && waits.refresh.is_none() && link.active_plan().is_some() {
            waits.refreshed_at = Some(Instant::now());
            waits.refresh = Some(tokio::spawn(async move { read_digests(&*link).await }));
        }
    }

    /// Returns the verdict on the outage, or `None` while the review must wait. If the outage lasts too
    /// long or the peers do not respond in time, the verdict is `PossibleLoss`.
    async fn judge(&mut self, is_outage_over: bool) -> Result<Option<Verdict>, DataError> {
        let link = &self.site.link;
        let is_cluster_known = link.applied().is_some();
        // The digests come from the peers' daemons. If the cluster lists no peer with a daemon, nothing can
        // prove that the outage was harmless.
        if is_cluster_known && link.peers().is_empty() {
            return Ok(Some(Verdict::PossibleLoss));
        }
        let waits = &mut self.cache.waits;
        if !is_outage_over || !is_cluster_known {
            return Ok(judge_ongoing(elapsed_ms(&mut waits.ongoing_since)));
        }
        if waits.asked_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return Ok(None);
        }
        let waited_ms = elapsed_ms(&mut waits.ended_at);
        let evidence = self.gather_evidence().await?;
        self.cache.waits.asked_at = Some(Instant::now());
        Ok(judge_ended(evidence, waited_ms))
    }

    /// Compares the peers' digests with those from before the outage, and their row counts with this
    /// node's.
    async fn gather_evidence(&self) -> Result<Evidence, DataError> {
        let site = self.site;
        let members = Vec::from_iter(site.link.peers().into_iter().map(|peer| peer.name));
        let targets = replication_targets(&State::load(&site.helper).await?);
        // The outage did not cause the differences in row counts from before it, so their tables are left
        // out of the gaps.
        let earlier_gaps = self.coverage.as_ref().map(|it| it.row_gaps.clone());
        let earlier_gaps = earlier_gaps.unwrap_or_default();
        let (digests, comparison) = tokio::join!(
            read_digests(&*site.link),
            compare_for_plan(site, &earlier_gaps)
        );
        // Only a peer's daemon can provide its digest.
        let has_peer_without_daemon = targets.len() > members.len();
        let peers = if has_peer_without_daemon {
            PeersSql::MayHaveChanged
        } else {
            self.peer_digests.compare(&digests, &members)
        };
        Ok(Evidence {
            peers,
            gaps: comparison.gaps_in_level_tables(&earlier_gaps),
            is_compared: comparison.is_complete(),
        })
    }

    /// Closes the review with `verdict`. The possible loss stays, is withdrawn, or is replaced with the gaps
    /// that were found.
    fn apply(&mut self, verdict: Verdict) {
        self.review = Some(Review::Closed);
        match verdict {
            Verdict::PossibleLoss => {}
            Verdict::NothingMissed => {
                tracing::info!("no peer's SQL changed during the outage, so no write is missing");
                self.withdraw_outage();
            }
            Verdict::Gaps(gaps) => {
                self.outage = None;
                self.unreported.retain(|loss| *loss != possible_loss());
                self.unreported
                    .push(LostData::of_gaps(&gaps, LossCause::Interrupted));
                self.note([Note::Gaps(gaps.clone())]);
                *self.standby.table_gaps.locked() = gaps;
            }
        }
    }

    /// Removes the possible loss of an outage and the notes for the operator (`findings`) about that
    /// outage, and ends the review.
    pub(super) fn withdraw_outage(&mut self) {
        let withdrawn = [(&Note::Down).into(), (&Note::Interrupted).into()];
        let mut findings = self.findings();
        findings.retain(|finding| !withdrawn.contains(finding));
        self.replace_findings(findings);
        self.unreported.retain(|loss| *loss != possible_loss());
        self.outage = None;
        self.review = None;
    }
}
