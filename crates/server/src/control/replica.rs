//! `Replica` wraps the local Raft member with typed operations: proposing commands through the
//! leader, reading the cluster state, and reading the audit journal.
//!
//! A leader accepts writes only after it has opened its term by committing an `OpenTerm` entry. It
//! stamps each entry with the two replicated clocks. Run time (`run_ms`) advances only while the
//! cluster has a quorum, and drives deadlines. Wall time is the time that a majority's clocks have
//! reached.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_api::member::Order;
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::commands::{
    Change, Command, MarkNodeDown, OpenMembership, ReleaseSlot, RestoreState,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::snapshots::{configured_approvals, voter_names};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::{Submission, run_ms};
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::{CLOCK_SKEW_MAX, HEALTH_AGE_MAX, RECONNECT_GRACE};
use aegis_updates_raft::application::Payload;
use aegis_updates_raft::member::Member;
use aegis_updates_raft::store::HostClock;
use aegis_updates_raft::view::{ConsensusView, Role};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::clock;
use super::evidence::SampleStore;
use super::machine::{PublishedState, decode_reply, encode_submission};
use super::peers::client;
use super::peers::wire::{self, CommittedWrite, SubmitRequest};
use super::service::{JournalCursor, Unavailable, WriteError, WriteRequest};
use crate::migration;

/// The initial and maximum delay between attempts of a write, unless an event triggers one sooner.
/// The backoff keeps a hundred requests that wait for a quorum from loading the host.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(160);
/// The leader's deadline for a forwarded write is this much earlier than the sender's, so that the
/// response arrives in time.
const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// How long a client's write or read may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timeouts {
    pub write: Duration,
    pub read: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            write: Duration::from_secs(2),
            read: Duration::from_secs(2),
        }
    }
}

/// A handle to the local Raft member and its applied state. Clones share the same member.
#[derive(Clone)]
pub struct Replica(Arc<Inner>);

struct Inner {
    member: Member,
    /// The latest applied cluster state, shared with readers.
    published: Arc<PublishedState>,
    /// The health and clock samples that hosts send while this member is the leader.
    samples: Arc<SampleStore>,
    clock: Arc<dyn HostClock>,
    timeouts: Timeouts,
    /// When this member last stamped an entry. This keeps two concurrent proposals from both
    /// counting the same elapsed time.
    last_stamped_at: Mutex<Instant>,
    /// The last time that the leader confirmed to this member that it had a quorum.
    last_quorum_contact: Mutex<Option<Instant>>,
    /// Whether the local clock disagrees with the majority. Stored so that only changes are logged.
    clock_is_skewed: AtomicBool,
}

impl Replica {
    pub fn new(
        member: Member,
        published: Arc<PublishedState>,
        samples: Arc<SampleStore>,
        clock: Arc<dyn HostClock>,
        timeouts: Timeouts,
    ) -> Self {
        Self(Arc::new(Inner {
            member,
            published,
            samples,
            clock,
            timeouts,
            last_stamped_at: Mutex::new(Instant::now()),
            last_quorum_contact: Mutex::new(None),
            clock_is_skewed: AtomicBool::new(false),
        }))
    }

    pub fn member(&self) -> &Member {
        &self.0.member
    }

    pub fn me(&self) -> MemberId {
        MemberId(self.0.member.id())
    }

    pub(crate) fn clock(&self) -> &dyn HostClock {
        &*self.0.clock
    }

    pub(crate) fn timeouts(&self) -> Timeouts {
        self.0.timeouts
    }

    pub fn published(&self) -> &PublishedState {
        &self.0.published
    }

    pub fn evidence(&self) -> &SampleStore {
        &self.0.samples
    }

    pub fn state(&self) -> Arc<State> {
        self.0.published.state()
    }

    /// Returns the cluster's allowlist of download URLs, which is empty until the cluster is
    /// formed.
    pub(crate) fn origins(&self) -> Vec<String> {
        let state = self.state();
        let cluster = state.head.cluster.as_ref();
        cluster.map_or_else(Vec::new, |cluster| cluster.settings.url_allow.clone())
    }

    pub fn consensus(&self) -> ConsensusView {
        self.0.member.view()
    }

    /// Returns the current term if this member is its leader and has applied its `OpenTerm` entry.
    /// A leader must not make decisions before that.
    pub(crate) fn opened_term(&self) -> Option<u64> {
        let view = self.0.member.progress();
        let state = self.state();
        let term = &state.head.term;
        let leads = view.role == Role::Leader && !self.is_outdated();
        (leads && view.term == term.number && term.opened).then_some(view.term)
    }

    /// Writes through the leader, within the write timeout. Retries only while it is certain that
    /// nothing was appended.
    pub async fn submit(&self, write: WriteRequest) -> Result<CommittedWrite, WriteError> {
        let deadline = Instant::now() + self.0.timeouts.write;
        self.submit_with_deadline(write, deadline).await
    }

    /// Like `submit`, with an explicit deadline.
    pub async fn submit_with_deadline(
        &self,
        write: WriteRequest,
        deadline: Instant,
    ) -> Result<CommittedWrite, WriteError> {
        let mut backoff = RETRY_DELAY;
        loop {
            let mut applied = self.0.published.watch();
            let view = self.0.member.progress();
            if !view.running {
                return Err(Unavailable::ShuttingDown.into());
            }
            let attempt = match view.leader {
                Some(leader) if leader == self.0.member.id() => {
                    self.write_local(&write, deadline).await
                }
                Some(leader) => self.forward(MemberId(leader), &write, deadline).await,
                None => Err(Unavailable::NoLeader.into()),
            };
            // Any other result is final, including an unknown outcome.
            let unavailable = match attempt {
                Err(WriteError::NotWritten(unavailable)) => unavailable,
                // The new leader has not applied `OpenTerm` yet. Retrying is safe, because this
                // rejection changes nothing and is not stored under the idempotency key.
                Err(WriteError::Refused(Refusal::TermNotOpen)) => Unavailable::NoLeader,
                final_result => return final_result,
            };
            let mut progress = self.0.member.watch();
            let (leader, term, role) = (view.leader, view.term, view.role);
            // Retry after a leadership change, an applied entry or the backoff delay, whichever
            // comes first.
            tokio::select! {
                _ = progress.wait_for(|current| (current.leader, current.term, current.role) != (leader, term, role)) => {}
                _ = applied.changed() => {}
                () = sleep_until(deadline.min(Instant::now() + backoff)) => {}
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                return Err(unavailable.into());
            }
            backoff = RETRY_DELAY_MAX.min(backoff * 2);
        }
    }

    /// Proposes on this member without forwarding. Fails unless it is the leader and its term is
    /// open.
    pub(crate) async fn write_local(
        &self,
        write: &WriteRequest,
        deadline: Instant,
    ) -> Result<CommittedWrite, WriteError> {
        let term = self.opened_term().ok_or(Unavailable::NoLeader)?;
        // A restore is large enough to delay the heartbeats, so it enters the log only if it can run.
        if matches!(write.command, Command::RestoreState(_)) {
            // An earlier attempt may be in the log already.
            let state = timeout_at(deadline, self.state_at_log_end()).await;
            let state = state.map_err(|_| WriteError::OutcomeUnknown)?;
            let key = write.request.as_ref();
            let known = RestoreState::known_result(&state, &write.actor, key, self.wall_ms());
            if let Some(result) = known {
                let reply = result.map_err(WriteError::Refused)?;
                let index = state.head.applied;
                return Ok(CommittedWrite { index, reply });
            }
        }
        let mut write = write.clone();
        self.fill_leader_fields(term, &mut write.command);
        self.propose_in_term(term, write, deadline).await
    }

    /// Returns the state once it includes every entry that this member's log has now.
    async fn state_at_log_end(&self) -> Arc<State> {
        let last_log = self.consensus().last_log.unwrap_or(0);
        let mut applied = self.0.published.watch_index();
        let _ = applied.wait_for(|index| *index >= last_log).await;
        self.state()
    }

    /// Whether this member is excluded from Raft, because its store was restored from an older copy
    /// or the members' histories have diverged.
    pub(crate) fn is_outdated(&self) -> bool {
        self.member().participation().borrow().is_excluded()
    }

    /// Whether the cluster has removed this member: a peer proves it, or a peer reports it and the
    /// leader does not respond.
    pub(crate) fn is_removed(&self) -> bool {
        // A member that is still joining can be rejected in the same way, but has no state yet.
        let is_rejected = self.member().is_rejected_as_removed()
            && self.state().head.cluster.is_some()
            && self.commit_age() > HEALTH_AGE_MAX.as_duration();
        (is_rejected || self.member().has_missed_removal())
            && self.member().history().diverged_at.is_none()
    }

    /// Overwrites the fields that only the leader can know, such as whether a host is reachable.
    fn fill_leader_fields(&self, term: u64, command: &mut Command) {
        let (node, reachable_field) = match command {
            Command::ReleaseSlot(ReleaseSlot {
                node,
                is_reachable: reachable_field,
                ..
            }) => (node, reachable_field),
            Command::MarkNodeDown(MarkNodeDown { node, is_reachable }) => (node, is_reachable),
            Command::OpenMembership(OpenMembership {
                change: Change::Remove { node, reachable },
            }) => (node, reachable),
            Command::ProposeSnapshot(proposal) => {
                let (state, within) = (self.state(), HEALTH_AGE_MAX.as_duration());
                if configured_approvals(&state).is_some() {
                    proposal.unreachable = voter_names(&state)
                        .filter(|node| !self.0.samples.seen_within(term, node, within))
                        .cloned()
                        .collect();
                }
                return;
            }
            _ => return,
        };
        *reachable_field = self.is_reachable(term, node);
    }

    /// Returns whether this leader of `term` has seen the node's host within `RECONNECT_GRACE`.
    pub(crate) fn is_reachable(&self, term: u64, node: &NodeName) -> bool {
        let within = RECONNECT_GRACE.as_duration();
        self.0.samples.seen_within(term, node, within)
    }

    /// Proposes `call` only if this member is the leader of `term`, and waits for the result.
    pub(crate) async fn propose_in_term(
        &self,
        term: u64,
        write: WriteRequest,
        deadline: Instant,
    ) -> Result<CommittedWrite, WriteError> {
        let is_open_term = matches!(write.command, Command::OpenTerm(_));
        let bytes = encode_submission(&self.stamp(write)).map_err(|error| {
            tracing::error!(%error, "failed to encode a command");
            WriteError::NotWritten(Unavailable::NoLeader)
        })?;
        let payload = if is_open_term {
            Payload::opening(bytes)
        } else {
            Payload::new(bytes)
        };
        let timeout = deadline.saturating_duration_since(Instant::now());
        let proposed: Result<_, WriteError> =
            self.0.member.propose_in_term(term, payload, timeout).await;
        let reply = proposed?;
        let result = decode_reply(&reply.bytes).map_err(|error| {
            tracing::error!(%error, index = reply.index, "failed to decode the reply to a log entry");
            WriteError::OutcomeUnknown
        })?;
        Ok(CommittedWrite {
            index: reply.index,
            reply: result.map_err(WriteError::Refused)?,
        })
    }

    /// Adds the leader's timestamps. Run time advances by the monotonic time since the previous
    /// entry, up to a fixed limit.
    fn stamp(&self, write: WriteRequest) -> Submission {
        let now = Instant::now();
        let applied_at = self.0.published.last_applied().applied_at;
        let mut last_stamp = self.0.last_stamped_at.locked();
        let elapsed = now.saturating_duration_since(applied_at.max(*last_stamp));
        *last_stamp = now;
        let elapsed_ms = millis(elapsed);
        let since_applied = now.saturating_duration_since(applied_at);
        let WriteRequest {
            actor,
            reason,
            request,
            command,
        } = write;
        let mut submission = Submission {
            elapsed_ms,
            run_ms: run_ms(elapsed_ms, millis(since_applied)),
            wall_ms: self.wall_ms(),
            actor,
            reason,
            request,
            command,
        };
        // The state is read first, so that the append is at least as recent as its last entry.
        let state = self.state();
        if let Some(last_append) = self.member().last_append() {
            submission.report_outage(&state, clock::idle_ms(&last_append, &self.0.clock.now()));
        }
        submission
    }

    /// Returns the wall time for new entries: the time that the clocks of a majority of voters have
    /// reached. The leader's clock counts no more than any other.
    ///
    /// With too few clock samples, returns the log's wall time plus the monotonic time since the
    /// last entry.
    pub(crate) fn wall_ms(&self) -> u64 {
        let own_ms = clock::wall_ms(&self.0.clock.now());
        let state = self.state();
        let term = self.0.member.progress().term;
        let wall_ms = self
            .0
            .samples
            .majority_wall_ms(term, &state, self.me(), own_ms);
        let Some(wall_ms) = wall_ms else {
            // This is read after the state, so it cannot overestimate the state's age.
            let elapsed_ms = millis(self.0.published.last_applied().applied_at.elapsed());
            let member = self.member();
            let last_activity =
                clock::last_activity(&state.head, term, member.idle_since(), member.last_append());
            let now = self.0.clock.now();
            return clock::estimate_wall_ms(&state.head, last_activity.as_ref(), &now, elapsed_ms);
        };
        let is_skewed = wall_ms.abs_diff(own_ms) > CLOCK_SKEW_MAX.0;
        if is_skewed != self.0.clock_is_skewed.swap(is_skewed, Ordering::Relaxed) {
            if is_skewed {
                tracing::warn!(
                    own_ms,
                    wall_ms,
                    "this host's clock differs from the majority of the members"
                )
            } else {
                tracing::info!("this host's clock agrees with the majority of the members again")
            }
        }
        wall_ms
    }

    /// Sends a write to the leader and waits for its result.
    async fn forward(
        &self,
        leader: MemberId,
        write: &WriteRequest,
        deadline: Instant,
    ) -> Result<CommittedWrite, WriteError> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let WriteRequest {
            actor,
            reason,
            request,
            command,
        } = write.clone();
        let forwarded = SubmitRequest {
            actor,
            reason,
            request,
            command,
            within_ms: millis(remaining.saturating_sub(RESPONSE_MARGIN)),
        };
        let peers = self.0.member.peer_client();
        client::request(&peers, leader, wire::SUBMIT, &forwarded, remaining).await?
    }

    /// Performs a linearizable read: returns the state once it includes every entry that was
    /// committed when the call started.
    pub(crate) async fn read(&self) -> Result<Arc<State>, Unavailable> {
        self.0.member.read_index(self.0.timeouts.read).await?;
        Ok(self.state())
    }

    /// Records that the leader confirmed a quorum at `at`.
    pub(crate) fn record_contact(&self, at: Instant) {
        let mut contact = self.0.last_quorum_contact.locked();
        *contact = Some(contact.map_or(at, |previous| previous.max(at)));
    }

    /// How long ago this member last knew that the cluster could commit.
    pub(crate) fn commit_age(&self) -> Duration {
        let contact = *self.0.last_quorum_contact.locked();
        let applied_at = self.0.published.last_applied().applied_at;
        let last_confirmed_at = contact.map_or(applied_at, |contact| contact.max(applied_at));
        let contact_age = last_confirmed_at.elapsed();
        let view = self.consensus();
        view.quorum_ack_age
            .filter(|_| !self.is_outdated())
            .map_or(contact_age, |age| age.min(contact_age))
    }

    /// Reads up to `limit` journal records that follow `after` in the given order. Blocking.
    pub fn journal(
        &self,
        order: Order,
        after: Option<JournalCursor>,
        limit: usize,
    ) -> io::Result<Vec<Record>> {
        // Convert the cursor to the half-open key range `from..to`. The empty key sorts first.
        let (first, end) = (Vec::new(), Record::key(u64::MAX, u32::MAX));
        let (from, to) = match (order, after) {
            (_, None) => (first, end),
            (Order::Newest, Some((index, ordinal))) => (first, Record::key(index, ordinal)),
            (Order::Oldest, Some((index, u32::MAX))) => (Record::key(index + 1, 0), end),
            (Order::Oldest, Some((index, ordinal))) => (Record::key(index, ordinal + 1), end),
        };
        let backwards = order == Order::Newest;
        let rows = self.0.member.journal(&from, &to, limit, backwards)?;
        // A record's event may be in an older stored format, so fall back to the migration's
        // parser.
        let records = rows.into_iter().map(|(_, row)| {
            let stored: Record<Value> = serde_json::from_slice(&row)?;
            stored.parse_fact(|fact| {
                Fact::deserialize(fact).or_else(|_| migration::format_1::parse_fact(fact))
            })
        });
        records.collect::<Result<_, _>>().map_err(io::Error::other)
    }

    /// Wraps `command` in a request whose actor is this member.
    pub fn member_request(&self, command: Command) -> WriteRequest {
        WriteRequest {
            actor: Principal::Member { member: self.me() },
            reason: None,
            request: None,
            command,
        }
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
