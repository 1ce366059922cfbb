//! Runs one step of the *run monitor* without delaying more urgent work. The monitor is the background task
//! that checks the data between planned restarts, for example after a crash.
//!
//! Every step of the data checks needs the lock on their stored state. The monitor's steps never wait for
//! that lock, and the slow ones give it up as soon as a plan or a restarted database needs it.

use std::time::Duration;

use aegis_updates_model::data::DataError;
use aegis_updates_node::data::follow_up::{Binaries, FollowUp};
use aegis_updates_node::data::procedure;
use tokio::time::sleep;

use crate::protection::Protector;
use crate::protection::session::Session;

/// How often `try_preemptible_step` checks whether it must cancel its step.
const PREEMPTION_INTERVAL: Duration = Duration::from_millis(100);

/// The result of an attempt to run a step.
pub(super) enum Attempt {
    Done,
    /// Another step of the data checks has the lock, or needs it.
    Postponed,
}

/// Runs `step`, unless another step holds the lock.
pub(super) async fn try_step(protector: &Protector, step: FollowUp) -> Result<Attempt, DataError> {
    let Some(mut session) = Session::try_begin(protector).await? else {
        return Ok(Attempt::Postponed);
    };
    session.is_background = true;
    Box::pin(procedure::follow_up(&mut session, step)).await?;
    Ok(Attempt::Done)
}

/// Runs a slow step, but cancels it if something more urgent needs the lock. That is the case once a plan
/// has work for this node. It is also the case once the database becomes unhealthy or its binaries
/// change, because the secrets must be imported after a restart.
pub(super) async fn try_preemptible_step(
    protector: &Protector,
    step: FollowUp,
) -> Result<Attempt, DataError> {
    let binaries = serving_binaries(protector);
    let preemption = async {
        while !has_plan_work(protector) && serving_binaries(protector) == binaries {
            sleep(PREEMPTION_INTERVAL).await;
        }
    };
    tokio::select! {
        result = try_step(protector, step) => result,
        () = preemption => Ok(Attempt::Postponed),
    }
}

/// Returns the running and the installed binary, or `None` unless the last probe found a healthy
/// database.
///
/// An observe-only host only watches its database and never starts a binary, so the installed binary
/// needs no check there. This function then returns the running binary as the installed one too.
pub(super) fn serving_binaries(protector: &Protector) -> Option<Binaries> {
    let mut binaries = protector.probed_binaries.get()?;
    if protector.site.link.applied()?.observe_only {
        binaries.installed = binaries.running;
    }
    Some(binaries)
}

/// Whether an active plan has given this node an intent that has no result yet. An active plan alone is not
/// enough: it may have paused because the binary was replaced by hand, and the monitor must check that binary.
pub(super) fn has_plan_work(protector: &Protector) -> bool {
    let applied = protector.site.link.applied();
    applied.is_some_and(|it| it.is_plan_active && it.intent.is_some() && it.result.is_none())
}
