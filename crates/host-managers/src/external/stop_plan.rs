//! Chooses how a running database is stopped. `stop` gathers the facts and carries out the choice.

use super::stop_record::StopKind;
use crate::service::backend::Wrapping;
use crate::stop::StopSignal;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StopFacts {
    /// The manager must not restart the database.
    pub stays_down: bool,
    /// See `ServiceStatus::auto_restart`.
    pub auto_restart: bool,
    /// See `ServiceStatus::kills_early`.
    pub kills_early: bool,
    /// The plan failed to extend the unit's timeout, so systemd could kill the database.
    pub is_unguarded: bool,
    /// The unit's automatic restart would wait for the start lock, and fail if a copy outlasts its timeout.
    pub is_restart_held: bool,
    pub wrapping: Wrapping,
    /// The manager would start the shared binary, which is never locked.
    pub starts_shared: bool,
    /// The next start needs other settings.
    pub has_edit: bool,
    pub has_hook: bool,
    /// `database.stop_signal`.
    pub signal: StopSignal,
    /// See `ServiceStatus::stop_signal`.
    pub manager_signal: Option<StopSignal>,
    pub earlier: Earlier,
}

/// What the stop record shows of an earlier request to the same process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Earlier {
    #[default]
    None,
    MayBeSent,
    /// A request for the manager's stop is unconfirmed, and another one would not signal the database twice.
    RepeatableStop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StopPlan {
    /// The start lock is taken before the request.
    pub locks_start: bool,
    pub request: Request,
    pub follow_up: FollowUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FollowUp {
    None,
    /// Stops the service after the exit, which ends a wrapper and cancels the automatic restart.
    StopService,
    /// Sends SIGTERM if the database outlives its service. systemd skips the plan's `ExecStop=` if the
    /// operator's one fails, and the unit's `KillMode` may spare the database.
    SignalSurvivor,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    /// The process has been asked already.
    Wait,
    /// Runs the `stop` hook. Unlike a signal, it can fail, so every attempt runs it again.
    Hook,
    /// Stops the service. With `is_doubtful`, the manager must first confirm that this is safe.
    Stop {
        is_doubtful: bool,
    },
    /// Restarts the service with another program or other settings, if the manager needs a restart for that.
    Change {
        otherwise: Exit,
    },
    Exit(Exit),
}

/// A way to end the process that lets the manager start the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    Signal(StopSignal),
    Restart,
}

impl Request {
    /// Returns the kind under which the request may be repeated if the daemon dies before it has
    /// confirmed it. A second SIGINT makes Valkey exit without saving, so the only such signal is SIGTERM.
    pub(super) const fn repeatable_as(self) -> Option<StopKind> {
        match self {
            Self::Wait | Self::Hook => None,
            Self::Stop { .. } => Some(StopKind::StayDown),
            Self::Change { otherwise: exit } | Self::Exit(exit) => match exit {
                Exit::Restart | Exit::Signal(StopSignal::Terminate) => Some(StopKind::Restart),
                Exit::Signal(_) => None,
            },
        }
    }
}

pub(super) fn choose_stop(facts: StopFacts) -> StopPlan {
    let is_exposed = facts.wrapping == Wrapping::Exposed;
    let needs_change = facts.starts_shared || facts.has_edit;
    // If the manager's own stop could cut the save short, the start lock keeps the database down,
    // also against a wrapper that restarts it. A restart by the manager then ends with a stopped
    // service too, because only the start of one undoes all of PM2's longer timeout.
    let locks_start = (facts.kills_early || facts.wrapping != Wrapping::None)
        && (facts.stays_down || !facts.auto_restart || needs_change);
    let is_stopped_by_manager = match locks_start {
        true => facts.wrapping == Wrapping::Guarded,
        false => facts.stays_down,
    };
    // After a signal or a hook, the manager would start the shared binary.
    let must_move = locks_start && facts.starts_shared;
    // The signal replaces the manager's, unless the operator has configured another one.
    let replaces_manager = locks_start && is_exposed;
    let signal = match facts.manager_signal {
        Some(signal) if replaces_manager && facts.signal == StopSignal::default() => signal,
        _ => facts.signal,
    };
    let exit = match facts.auto_restart || facts.is_unguarded || replaces_manager {
        true => Exit::Signal(signal),
        false => Exit::Restart,
    };
    let request = match facts.earlier {
        Earlier::None | Earlier::RepeatableStop if is_stopped_by_manager => Request::Stop {
            is_doubtful: facts.is_unguarded,
        },
        _ if facts.has_hook && !is_stopped_by_manager && !must_move => Request::Hook,
        Earlier::MayBeSent | Earlier::RepeatableStop => Request::Wait,
        // The start of the stopped service applies a wrapped database's edit.
        Earlier::None if facts.starts_shared || facts.has_edit && !is_exposed => {
            Request::Change { otherwise: exit }
        }
        Earlier::None => Request::Exit(exit),
    };
    let follow_up = match (locks_start, is_stopped_by_manager) {
        (false, false) if facts.is_restart_held => FollowUp::StopService,
        (false, _) => FollowUp::None,
        (true, false) => FollowUp::StopService,
        (true, true) => FollowUp::SignalSurvivor,
    };
    StopPlan {
        locks_start,
        request,
        follow_up,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the facts that `words` names. The manager restarts the database unless they include `manual`.
    fn facts(words: &str) -> StopFacts {
        let has = |word| words.split(' ').any(|it| it == word);
        StopFacts {
            stays_down: has("down"),
            auto_restart: !has("manual"),
            kills_early: has("early"),
            is_unguarded: has("unguarded"),
            is_restart_held: has("held"),
            wrapping: match (has("wrapped"), has("guarded")) {
                (true, _) => Wrapping::Exposed,
                (_, true) => Wrapping::Guarded,
                _ => Wrapping::None,
            },
            starts_shared: has("shared"),
            has_edit: has("edit"),
            has_hook: has("hook"),
            signal: match has("quit") {
                true => StopSignal::Quit,
                false => StopSignal::Terminate,
            },
            manager_signal: has("kill_signal").then_some(StopSignal::Interrupt),
            earlier: match (has("sent"), has("repeatable")) {
                (true, _) => Earlier::MayBeSent,
                (_, true) => Earlier::RepeatableStop,
                _ => Earlier::None,
            },
        }
    }

    #[test]
    fn facts_choose_the_request_and_what_follows() {
        use FollowUp::{None, SignalSurvivor, StopService};
        let otherwise = Exit::Signal(StopSignal::Terminate);
        let signal = Request::Exit(otherwise);
        let interrupt = Request::Exit(Exit::Signal(StopSignal::Interrupt));
        let quit = Request::Exit(Exit::Signal(StopSignal::Quit));
        let change = Request::Change { otherwise };
        let restart = Request::Exit(Exit::Restart);
        let stop = Request::Stop { is_doubtful: false };
        let doubtful = Request::Stop { is_doubtful: true };
        for (words, request, follow_up) in [
            ("", signal, None),
            ("down", stop, None),
            ("manual", restart, None),
            ("manual unguarded", signal, None),
            ("down unguarded", doubtful, None),
            ("held", signal, StopService),
            ("held down", stop, None),
            ("shared", change, None),
            ("edit", change, None),
            ("down shared", stop, None),
            ("early", signal, None),
            ("early down", signal, StopService),
            ("early manual", restart, StopService),
            ("early shared", change, StopService),
            ("hook", Request::Hook, None),
            ("hook sent", Request::Hook, None),
            ("hook down", stop, None),
            ("hook early down", Request::Hook, StopService),
            ("hook early shared", change, StopService),
            ("sent", Request::Wait, None),
            ("sent down", Request::Wait, None),
            ("sent early down", Request::Wait, StopService),
            ("repeatable", Request::Wait, None),
            ("repeatable down", stop, None),
            ("wrapped", signal, None),
            ("wrapped down", signal, StopService),
            ("wrapped manual", signal, StopService),
            ("wrapped early manual", signal, StopService),
            ("wrapped edit", signal, StopService),
            ("wrapped shared", change, StopService),
            ("wrapped hook down", Request::Hook, StopService),
            ("wrapped sent down", Request::Wait, StopService),
            ("wrapped kill_signal", signal, None),
            ("wrapped kill_signal down", interrupt, StopService),
            ("wrapped kill_signal quit down", quit, StopService),
            ("guarded", signal, None),
            ("guarded down", stop, SignalSurvivor),
            ("guarded manual", stop, SignalSurvivor),
            ("guarded sent down", Request::Wait, SignalSurvivor),
            ("guarded repeatable manual", stop, SignalSurvivor),
        ] {
            let expected = StopPlan {
                locks_start: follow_up != None && words != "held",
                request,
                follow_up,
            };
            assert_eq!(choose_stop(facts(words)), expected, "{words}");
        }
    }
}
