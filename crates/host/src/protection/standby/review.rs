//! Reviews an outage that no listener covered, such as a reboot, before its possible loss is reported.
//! `data::missed_writes` in the `node` crate decides.
//!
//! | `Record::review` | Each pass | Ends |
//! |---|---|---|
//! | None | Keeps the digests of the peers' SQL up to date | When a sample finds an outage |
//! | `Open` | Asks the peers once the outage is over. Only health samples show the possible loss | With the verdict |
//! | `Closed` | Ignores further signs of the same outage, which an operator may have acknowledged | When the outage is over |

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
/// The pause before the peers are asked again for something that they could not provide.
const RETRY_PAUSE: Duration = Duration::from_millis(2_100);
/// How long a drain keeps asking. A peer has no digest for two seconds after each write or periodic save,
/// and one of these can follow the other.
const DRAIN_RETRY_TIME: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Review {
    /// The outage is the only cause of the possible loss in `Record::unreported`.
    Open,
    /// The loss stands.
    Closed,
}

/// What this daemon is waiting for. A new daemon begins every wait again.
#[derive(Default)]
pub(super) struct Waits {
    refresh: Option<JoinHandle<SqlDigests>>,
    refreshed_at: Option<Instant>,
    /// When the open review first saw the outage going on, and when it first saw it over.
    ongoing_since: Option<Instant>,
    ended_at: Option<Instant>,
    /// When the open review last asked the peers.
    asked_at: Option<Instant>,
}

/// Starts the timer if necessary, and returns how long it has run.
fn elapsed_ms(since: &mut Option<Instant>) -> u64 {
    since.get_or_insert_with(Instant::now).elapsed().as_millis() as u64
}

async fn read_digests(link: &dyn ClusterLink) -> SqlDigests {
    let requests = link.peers().into_iter().map(|peer| async move {
        let digest = link.sql_digest_of(&peer).await?;
        Some((peer.name, digest))
    });
    SqlDigests(join_all(requests).await.into_iter().flatten().collect())
}

impl Standby {
    /// Reads the digests before a drain ends, because a script may reboot the host right afterwards.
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
    pub(super) async fn verdict(&self) -> Result<(), DataError> {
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
        // A reading that is still running may include writes from the outage.
        self.cache.waits = Waits::default();
    }

    /// Whether the database receives the peers' writes itself, and none is left to deliver.
    pub(super) fn is_up_to_date(&self) -> bool {
        !self.outage_detector.is_down() && self.is_idle()
    }

    /// Takes the step in the table at the top of this file. It must follow a sample.
    pub(super) async fn advance_review(&mut self) -> Result<(), DataError> {
        if self.listener_with_peers().is_none() {
            self.review = None;
            return Ok(());
        }
        let is_over = self.is_up_to_date();
        if is_over && self.review.is_some() {
            // The report of a listener that the outage killed belongs to this review.
            self.collect_report().await?;
        }
        match self.review {
            None if is_over => self.refresh_digests().await,
            // The outage has turned out to be harmless for another reason.
            Some(Review::Open) if !self.unreported.contains(&possible_loss()) => self.review = None,
            Some(Review::Open) => {
                if let Some(verdict) = self.judge(is_over).await? {
                    self.apply(verdict);
                }
            }
            Some(Review::Closed) if is_over => self.review = None,
            None | Some(Review::Closed) => {}
        }
        Ok(())
    }

    /// Reads the digests in the background, because a slow peer must not delay the samples. The pass
    /// that accepts them has just seen that the node missed nothing while they were read.
    async fn refresh_digests(&mut self) {
        let link = self.site.link.clone();
        let waits = &mut self.cache.waits;
        if let Some(refresh) = waits.refresh.take_if(|it| it.is_finished()) {
            let digests = refresh.await.unwrap_or_default();
            self.peer_digests.0.extend(digests.0);
        } else if waits.refresh.is_none()
            && (waits.refreshed_at).is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL)
            && link.active_plan().is_some()
        {
            waits.refreshed_at = Some(Instant::now());
            waits.refresh = Some(tokio::spawn(async move { read_digests(&*link).await }));
        }
    }

    /// Returns `None` while the review must wait.
    async fn judge(&mut self, is_over: bool) -> Result<Option<Verdict>, DataError> {
        let link = &self.site.link;
        let is_known = link.applied().is_some();
        if is_known && link.peers().is_empty() {
            return Ok(Some(Verdict::PossibleLoss));
        }
        let waits = &mut self.cache.waits;
        if !is_over || !is_known {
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

    async fn gather_evidence(&self) -> Result<Evidence, DataError> {
        let site = self.site;
        let members = Vec::from_iter(site.link.peers().into_iter().map(|peer| peer.name));
        let targets = replication_targets(&State::load(&site.helper).await?);
        let known = self.coverage.as_ref().map(|it| it.row_gaps.clone());
        let known = known.unwrap_or_default();
        let (digests, comparison) =
            tokio::join!(read_digests(&*site.link), compare_for_plan(site, &known));
        // A database in `--peers` that is not a member has no daemon to ask.
        let peers = match targets.len() > members.len() {
            true => PeersSql::MayHaveChanged,
            false => self.peer_digests.compare(&digests, &members),
        };
        Ok(Evidence {
            peers,
            gaps: comparison.gaps_in_level_tables(&known),
            is_compared: comparison.is_complete(),
        })
    }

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

    /// Removes the possible loss of an outage, and the findings that describe it.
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
