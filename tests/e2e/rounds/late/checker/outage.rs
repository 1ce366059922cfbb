//! Checks how a deadlock, an operator's stop and a full disk end.

use std::time::Duration;

use super::{Harm, Harms};
use crate::rounds::late::history::{Deadlock, History, Stop};
use crate::rounds::late::lab::MANAGER_TIMEOUT;

/// R31 gives a hang at least this long to stop. A round's saves take a fraction of a second.
const SHORTEST_STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How much later the kill may come on a busy machine.
const KILL_DELAY: Duration = Duration::from_secs(25);
/// How long the host may take to notice a hang, give up reading its data, and ask it to stop.
const REACTION_TIME: Duration = Duration::from_secs(80);

pub fn check(history: &History) -> Harms {
    let mut harms = Harms::new();
    for deadlock in history.deadlocks.iter().filter(|it| is_too_long(it)) {
        harms.push((Harm::LongHang, format!("{deadlock:.1?}")));
    }
    if let Some(stop) = history.stop {
        harms.extend(check_stop(stop, history));
    }
    if let Some(full_disk) = &history.full_disk
        && !full_disk.has_daemon_returned
    {
        harms.push((Harm::DaemonStayedDown, format!("{full_disk:.1?}")));
    }
    harms
}

pub fn is_too_long(deadlock: &Deadlock) -> bool {
    let latest_signal = deadlock.period.start + REACTION_TIME;
    let signalled = deadlock.signalled.unwrap_or(latest_signal);
    let stop_timeout = MANAGER_TIMEOUT.max(SHORTEST_STOP_TIMEOUT);
    deadlock.period.end > signalled.min(latest_signal) + stop_timeout + KILL_DELAY
}

fn check_stop(stop: Stop, history: &History) -> Harms {
    let mut harms = Harms::new();
    if stop.was_started {
        harms.push((Harm::StartedAfterStop, format!("{stop:?}")));
    } else if !stop.is_plan_paused {
        harms.push((Harm::StopIgnored, format!("{stop:?}")));
    }
    if !history.quarantined.is_empty() {
        let example = format!("quarantined: {:?}", history.quarantined);
        harms.push((Harm::GoodReleaseBlamed, example));
    } else if history.has_returned {
        harms.push((Harm::GoodReleaseBlamed, "rolled back".to_owned()));
    }
    harms
}
