//! The entries that a leader proposes to keep time: `OpenTerm` at the start of its term, and a
//! periodic `Tick`.
//!
//! Ticks advance run time, the replicated monotonic clock that deadlines use. Both entries report
//! how long the cluster was unable to commit, from which the state machine detects a quorum loss.
//! See `docs/internals/quorum-loss.md`.

use std::time::Duration;

use aegis_updates_core::base::limits::TICK_INTERVAL;
use aegis_updates_core::state_machine::commands::{Command, OpenTerm, Tick};
use aegis_updates_core::state_machine::state::Term;
use aegis_updates_raft::view::Role;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::clock::silence_ms;
use super::replica::Replica;
use super::service::WriteError;
use crate::migration::checkpoint;

/// After this long, the leader abandons one of its own proposals and decides again.
pub const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Effectively unlimited. A tick waits for its commit as long as this member is the leader, and the
/// next tick reports how long that took.
const TICK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// The tick interval of an idle cluster. Wall time must still advance, so that holds and tokens
/// expire and maintenance windows open.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(60);
/// The delay before retrying a tick that was certainly not appended.
const TICK_AGAIN: Duration = Duration::from_millis(100);

/// Proposes `OpenTerm` if this member is the leader and its term is not open yet. Returns whether
/// the term is open. After a migration, it proposes the checkpoint first.
pub async fn open(replica: &Replica) -> bool {
    let consensus = replica.member().progress();
    if consensus.role != Role::Leader {
        return false;
    }
    let state = replica.state();
    match opening(&state.head.term, consensus.term) {
        Opening::TooEarly => return false,
        Opening::Done => return true,
        Opening::Due => {}
    }
    if state.head.migrated_at.is_some() {
        let proposed =
            checkpoint::propose(replica.member(), consensus.term, &state, PROPOSAL_TIMEOUT);
        if let Err(error) = proposed.await {
            tracing::warn!(%error, "the migration checkpoint was not committed; retrying");
        }
        return false;
    }
    let idle = silence_ms(&replica.member().signs_of_life(), &replica.clock().now());
    let call = replica.own(Command::OpenTerm(OpenTerm { idle_ms: idle }));
    let deadline = Instant::now() + PROPOSAL_TIMEOUT;
    match replica.propose_in(consensus.term, call, deadline).await {
        Ok(_) => {
            tracing::info!(term = consensus.term, idle_ms = idle, "became the leader");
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
enum Opening {
    /// Raft's first entry of the term is not applied yet, so earlier entries may be pending too.
    /// The leader would compute its timestamps from an outdated entry.
    TooEarly,
    Due,
    Done,
}

/// Compares the term in the applied state with the term that this member leads.
const fn opening(applied: &Term, led: u64) -> Opening {
    if applied.number != led {
        Opening::TooEarly
    } else if applied.opened {
        Opening::Done
    } else {
        Opening::Due
    }
}

/// Commits a tick every second while a deadline is pending, and otherwise every minute, until
/// `stop` changes. At most one tick is in flight.
pub async fn tick(replica: Replica, mut stop: watch::Receiver<bool>) {
    let mut previous = Took::default();
    let mut due_ms = boot_ms(&replica);
    loop {
        let again = Instant::now() + TICK_INTERVAL.as_duration();
        let next_ms = boot_ms(&replica) + TICK_INTERVAL.0;
        tokio::select! {
            _ = stop.changed() => return,
            took = one_tick(&replica, previous, due_ms) => previous = took,
        }
        due_ms = next_ms.max(boot_ms(&replica));
        tokio::select! {
            _ = stop.changed() => return,
            () = sleep_until(again) => {}
        }
    }
}

/// How long the previous tick took to commit, and in which term. A tick from another term is not
/// reported, because `OpenTerm` covers the time before the current term.
#[derive(Debug, Clone, Copy, Default)]
struct Took {
    term: u64,
    ms: u64,
}

/// Commits one tick if one is needed, and returns the latency for the next tick to report.
///
/// Latency is measured from when the tick was due. A tick can start late because Raft rejects
/// proposals while the leader has no quorum, or because all hosts were frozen and no other leader
/// could be elected. Either way nothing was committed, so the delay is part of the same outage. The
/// tick reports its own lateness, and the next tick reports the time until the commit.
async fn one_tick(replica: &Replica, previous: Took, due_ms: u64) -> Took {
    let Some(term) = replica.opened_term() else {
        return Took::default();
    };
    let is_dated = replica.published().newest().at.elapsed() >= CLOCK_AGE_MAX;
    if !replica.state().waits_for_run() && !is_dated {
        return Took { term, ms: 0 };
    }
    let (told_ms, due_ms) = if previous.term == term {
        (previous.ms, due_ms)
    } else {
        (0, boot_ms(replica))
    };
    let late_ms = || boot_ms(replica).saturating_sub(due_ms);
    let mut leaving = replica.member().watch();
    loop {
        let late_before_ms = late_ms();
        let previous_ms = told_ms.max(late_before_ms);
        let call = replica.own(Command::Tick(Tick::after(previous_ms)));
        let proposed = replica.propose_in(term, call, Instant::now() + TICK_TIMEOUT);
        let outcome = tokio::select! {
            outcome = proposed => outcome,
            _ = leaving.wait_for(|now| now.term != term || now.role != Role::Leader) => {
                return Took::default();
            }
        };
        match outcome {
            Ok(_) | Err(WriteError::Refused(_)) => {
                return Took {
                    term,
                    ms: untold(late_ms(), late_before_ms),
                };
            }
            Err(WriteError::NotWritten(_)) if replica.opened_term() == Some(term) => {
                sleep(TICK_AGAIN).await;
            }
            Err(_) => return Took::default(),
        }
    }
}

/// Returns the latency that the next tick must report for one that committed `total_ms` after it
/// was due. It is zero if that tick already reported nearly all of it, so that one outage is not
/// counted twice.
const fn untold(total_ms: u64, told_ms: u64) -> u64 {
    if told_ms > 0 && total_ms.saturating_sub(told_ms) <= TICK_INTERVAL.0 {
        0
    } else {
        total_ms
    }
}

fn boot_ms(replica: &Replica) -> u64 {
    replica.clock().now().boottime_ms
}

#[cfg(test)]
mod tests {
    use aegis_updates_core::state_machine::state::Term;

    use super::{Opening, opening, untold};

    #[test]
    fn a_term_is_opened_once_all_that_came_before_it_is_applied() {
        let applied = |number, opened| Term {
            number,
            opened,
            ..Term::default()
        };
        assert_eq!(opening(&applied(6, true), 7), Opening::TooEarly);
        assert_eq!(opening(&applied(6, false), 7), Opening::TooEarly);
        assert_eq!(opening(&applied(7, false), 7), Opening::Due);
        assert_eq!(opening(&applied(7, true), 7), Opening::Done);
    }

    #[test]
    fn an_outage_is_told_once_and_whole() {
        assert_eq!(untold(3, 0), 3);
        assert_eq!(untold(12_000, 0), 12_000);
        assert_eq!(untold(12_040, 12_000), 0);
        assert_eq!(untold(12_000, 6_000), 12_000);
    }
}
