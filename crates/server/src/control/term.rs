//! The entries that a leader proposes to keep time: `OpenTerm` at the start of its term, and a
//! periodic `Tick`.
//!
//! Ticks advance run time, the replicated monotonic clock that deadlines use. Both entries report
//! how long the cluster was unable to commit, from which the state machine detects a quorum loss.
//! See `docs/internals/quorum-loss.md`.

use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, OpenTerm, Tick};
use aegis_updates_cluster::state_machine::state::Term;
use aegis_updates_cluster::state_machine::wall_clock;
use aegis_updates_model::base::limits::{IDLE_TICK_INTERVAL, TICK_INTERVAL};
use aegis_updates_raft::view::Role;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::clock::longest_outage_ms;
use super::replica::Replica;
use super::service::WriteError;
use crate::migration::checkpoint;

/// After this long, the leader abandons one of its own proposals and decides again.
pub(crate) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Effectively unlimited. A tick waits for its commit as long as this member is the leader, and the
/// next tick reports how long that took.
const TICK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// The delay before retrying a tick that was certainly not appended.
const TICK_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Proposes `OpenTerm` if this member is the leader and its term is not open yet. Returns whether
/// the term is open. After a migration, it proposes the checkpoint first.
pub async fn open(replica: &Replica) -> bool {
    let consensus = replica.member().progress();
    if consensus.role != Role::Leader {
        return false;
    }
    let state = replica.state();
    match open_term_status(&state.head.term, consensus.term) {
        OpenTermStatus::TooEarly => return false,
        OpenTermStatus::Done => return true,
        OpenTermStatus::Due => {}
    }
    // The term is opened on a later call.
    if state.head.migrated_at.is_some() {
        let proposed = checkpoint::propose(replica.member(), consensus.term, &state);
        if let Err(error) = proposed.await {
            tracing::warn!(%error, "the migration checkpoint was not committed; retrying");
        }
        return false;
    }
    let gap_ms = longest_outage_ms(&replica.member().quorum_evidence(), &replica.clock().now());
    let command = OpenTerm::after(&state, gap_ms);
    let idle_ms = command.idle_ms;
    let request = replica.member_request(Command::OpenTerm(command));
    let deadline = Instant::now() + PROPOSAL_TIMEOUT;
    match replica
        .propose_in_term(consensus.term, request, deadline)
        .await
    {
        Ok(_) => {
            tracing::info!(term = consensus.term, idle_ms, "became the leader");
            true
        }
        // A rejection means that an earlier attempt was committed after all.
        Err(error) => {
            tracing::debug!(%error, term = consensus.term, "failed to commit the first entry of the term");
            false
        }
    }
}

/// Whether a leader has to propose `OpenTerm`.
#[derive(Debug, PartialEq, Eq)]
enum OpenTermStatus {
    /// Raft's first entry of the term is not applied yet, so earlier entries may be pending too.
    /// The leader would compute its timestamps from an outdated entry.
    TooEarly,
    Due,
    Done,
}

/// Compares the term in the applied state with the term that this member leads.
const fn open_term_status(applied: &Term, leader_term: u64) -> OpenTermStatus {
    if applied.number != leader_term {
        OpenTermStatus::TooEarly
    } else if applied.opened {
        OpenTermStatus::Done
    } else {
        OpenTermStatus::Due
    }
}

/// Commits a tick every second while a deadline is pending, and otherwise every minute, until
/// `stop` changes. At most one tick is in flight.
pub async fn run_ticks(replica: Replica, mut stop: watch::Receiver<bool>) {
    let mut previous = TickLatency::default();
    // When the current tick should have started, on the boot clock.
    let mut due_ms = boot_ms(&replica);
    loop {
        let next_tick = Instant::now() + TICK_INTERVAL.as_duration();
        let next_due_ms = boot_ms(&replica) + TICK_INTERVAL.0;
        tokio::select! {
            _ = stop.changed() => return,
            latency = commit_tick(&replica, previous, due_ms) => previous = latency,
        }
        due_ms = next_due_ms.max(boot_ms(&replica));
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep_until(next_tick) => {}
        }
    }
}

/// How long the previous tick took to commit, and in which term. A tick from another term is not
/// reported, because `OpenTerm` covers the time before the current term.
#[derive(Debug, Clone, Copy, Default)]
struct TickLatency {
    term: u64,
    ms: u64,
}

/// Commits one tick if one is needed, and returns the latency for the next tick to report.
///
/// Latency is measured from when the tick was due. A tick can start late because Raft rejects
/// proposals while the leader has no quorum, or because all hosts were frozen and no other leader
/// could be elected. Either way nothing was committed, so the delay is part of the same outage. The
/// tick reports its own lateness, and the next tick reports the time until the commit.
async fn commit_tick(replica: &Replica, previous: TickLatency, due_ms: u64) -> TickLatency {
    let Some(term) = replica.opened_term() else {
        return TickLatency::default();
    };
    let clock_age = replica.published().last_applied().applied_at.elapsed();
    let clock_is_stale = clock_age >= IDLE_TICK_INTERVAL.as_duration()
        || wall_clock::is_correction(&replica.state(), replica.wall_ms());
    if !replica.state().has_pending_deadline() && !clock_is_stale {
        return TickLatency { term, ms: 0 };
    }
    // Latency from an earlier term is not reported, so measuring starts afresh in a new term.
    let (reported_ms, due_ms) = if previous.term == term {
        (previous.ms, due_ms)
    } else {
        (0, boot_ms(replica))
    };
    let late_ms = || boot_ms(replica).saturating_sub(due_ms);
    let mut progress = replica.member().watch();
    // Retry until the tick is committed or this member loses leadership.
    loop {
        let late_before_ms = late_ms();
        let previous_ms = reported_ms.max(late_before_ms);
        let request = replica.member_request(Command::Tick(Tick::after(previous_ms)));
        let proposed = replica.propose_in_term(term, request, Instant::now() + TICK_TIMEOUT);
        let outcome = tokio::select! {
            outcome = proposed => outcome,
            _ = progress.wait_for(|current| current.term != term || current.role != Role::Leader) => {
                return TickLatency::default();
            }
        };
        match outcome {
            Ok(_) | Err(WriteError::Refused(_)) => {
                return TickLatency {
                    term,
                    ms: unreported_ms(late_ms(), late_before_ms),
                };
            }
            Err(WriteError::NotWritten(_)) if replica.opened_term() == Some(term) => {
                sleep(TICK_RETRY_DELAY).await;
            }
            Err(_) => return TickLatency::default(),
        }
    }
}

/// Returns the latency that the next tick must report for one that committed `total_ms` after it
/// was due. It is zero if that tick already reported nearly all of it, so that one outage is not
/// counted twice.
const fn unreported_ms(total_ms: u64, reported_ms: u64) -> u64 {
    if reported_ms > 0 && total_ms.saturating_sub(reported_ms) <= TICK_INTERVAL.0 {
        0
    } else {
        total_ms
    }
}

/// Returns the milliseconds since the host booted.
fn boot_ms(replica: &Replica) -> u64 {
    replica.clock().now().boottime_ms
}

#[cfg(test)]
mod tests {
    use aegis_updates_cluster::state_machine::state::Term;

    use super::{OpenTermStatus, open_term_status, unreported_ms};

    #[test]
    fn term_opens_after_earlier_entries_are_applied() {
        let applied = |number, opened| Term {
            number,
            opened,
            ..Term::default()
        };
        assert_eq!(
            open_term_status(&applied(6, true), 7),
            OpenTermStatus::TooEarly
        );
        assert_eq!(
            open_term_status(&applied(6, false), 7),
            OpenTermStatus::TooEarly
        );
        assert_eq!(open_term_status(&applied(7, false), 7), OpenTermStatus::Due);
        assert_eq!(open_term_status(&applied(7, true), 7), OpenTermStatus::Done);
    }

    #[test]
    fn outage_is_reported_once_in_full() {
        // The tick was on time, so the next tick reports the whole commit latency.
        assert_eq!(unreported_ms(3, 0), 3);
        assert_eq!(unreported_ms(12_000, 0), 12_000);
        // The tick already reported nearly all of the outage.
        assert_eq!(unreported_ms(12_040, 12_000), 0);
        // The outage continued after the tick was proposed, so its full length is reported.
        assert_eq!(unreported_ms(12_000, 6_000), 12_000);
    }
}
