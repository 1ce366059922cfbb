//! The leader's own clockwork: the entry that opens its term, and the ticks by which `run` moves and an
//! outage is noticed. What follows from either is decided when they are applied.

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

/// A proposal of the leader's own is given up after this and decided anew.
pub const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A tick waits for its commit as long as its leader leads: how long it took is what the next one tells.
const TICK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// A cluster in which nothing happens still has to know what time it is: holds and tokens end, and hours begin in which
/// releases are rolled.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(60);
/// How soon a tick that was certainly not appended is tried again.
const TICK_AGAIN: Duration = Duration::from_millis(100);

/// Proposes the opening of a term that this member leads and that is not opened; does nothing else.
/// True when the term is open as far as this member has applied.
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
        // Refused: an earlier try was committed after all.
        Err(error) => {
            tracing::debug!(%error, term = consensus.term, "failed to commit the first entry of the term");
            false
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Opening {
    /// The term's own first entry is not applied here, so neither is all that came before it: the times that this
    /// leader would put into the log would be reckoned from an older entry.
    TooEarly,
    Due,
    Done,
}

/// What a leader of term `led` that applied as far as `applied` has to do about its opening.
const fn opening(applied: &Term, led: u64) -> Opening {
    if applied.number != led {
        Opening::TooEarly
    } else if applied.opened {
        Opening::Done
    } else {
        Opening::Due
    }
}

/// Commits a tick each second while something waits for `run`, else one a minute; one in flight, until `stop` changes.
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

/// How long a leader's last tick took to be committed, and in which term. A tick of another term is not
/// this leader's to tell of: the term's opening says what happened before it.
#[derive(Debug, Clone, Copy, Default)]
struct Took {
    term: u64,
    ms: u64,
}

/// A tick is reckoned from when it was due. It may be late because consensus refuses entries while the
/// leader knows that its quorum is away, or because this host was frozen together with the others and
/// nobody could be elected meanwhile: either way nothing was committed, and it is the same outage. What is
/// late already is told by the tick itself, and how long its commit took by the next.
async fn one_tick(replica: &Replica, previous: Took, due_ms: u64) -> Took {
    let Some(term) = replica.opened_term() else {
        return Took::default();
    };
    let is_dated = replica.published().newest().at.elapsed() >= CLOCK_AGE_MAX;
    if !replica.state().waits_for_run() && !is_dated {
        return Took { term, ms: 0 };
    }
    let (told_ms, due_ms) = match previous.term == term {
        true => (previous.ms, due_ms),
        false => (0, boot_ms(replica)),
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

/// What the next tick has to tell of one that was committed `total_ms` after it was due: nothing when the
/// tick itself told nearly all of it, or one outage would be judged twice.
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
