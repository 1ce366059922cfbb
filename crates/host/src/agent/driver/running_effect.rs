//! Runs an effect, such as staging a binary or stopping the database, in the background, and cancels it if
//! the state machine no longer needs its result.
//!
//! Every effect ends with an `Input::EffectDone`, even if it is cancelled or panics.

use aegis_updates_host_os::step_span;
use aegis_updates_node::host_machine::{
    Effect, EffectDone, EffectOutput, Failure, FailureKind, Input,
};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::{Background, Driver, DriverEvent};

type Outcome = Result<EffectOutput, Failure>;

pub(super) struct RunningEffect {
    id: u64,
    cancellation: CancellationToken,
}

impl Background {
    /// Removes and returns the running effect if it has this ID.
    pub(super) fn take_effect(&mut self, id: u64) -> Option<RunningEffect> {
        self.running_effect.take_if(|running| running.id == id)
    }

    pub(super) fn cancel_effect(&mut self, id: u64) {
        if let Some(effect) = self.take_effect(id) {
            effect.cancellation.cancel();
        }
    }
}

impl Driver {
    pub(super) fn start_effect(&self, background: &mut Background, id: u64, effect: Effect) {
        let name = effect.name();
        tracing::info!(id, act = name, "acting");
        let cancellation = CancellationToken::new();
        background.running_effect = Some(RunningEffect {
            id,
            cancellation: cancellation.clone(),
        });

        let plan = self.host.ledger.work.as_ref().map(|it| it.intent.plan);
        let span = tracing::info_span!(
            "update",
            plan = plan.map(display),
            node = self.link.node().map(display)
        );
        let effects = self.effects.clone();
        let step = step_span(name, async move {
            let run = effects.run(&effect, &cancellation);
            if effect.is_interruptible() {
                cancellation.run_until_cancelled(run).await
            } else {
                Some(run.await)
            }
        });
        let task = tokio::spawn(step.instrument(span));

        // A second task awaits the first, so that it can report a panic.
        let events = background.events.clone();
        tokio::spawn(async move {
            let result = outcome_of(task.await);
            log_outcome(id, name, &result);
            let done = EffectDone { id, result };
            let _ = events.send(DriverEvent::Input(Input::EffectDone(done)));
        });
    }
}

/// Converts the result of an effect's task, which returns `None` if it was interrupted.
fn outcome_of(joined: Result<Option<Outcome>, JoinError>) -> Outcome {
    match joined {
        Ok(Some(outcome)) => outcome,
        Err(error) if error.is_panic() => Err(Failure {
            is_own: true,
            ..Failure::new(FailureKind::Permanent, error.to_string())
        }),
        Ok(None) | Err(_) => Err(Failure::cancelled()),
    }
}

fn log_outcome(id: u64, act: &str, outcome: &Outcome) {
    match outcome {
        Ok(_) => tracing::info!(id, act, "action completed"),
        Err(failure) => {
            tracing::warn!(id, act, kind = ?failure.kind, detail = failure.detail, "action failed");
        }
    }
}
