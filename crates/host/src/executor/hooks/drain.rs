//! Runs the `after_drain` and `after_undrain` hooks, which typically tell a load balancer that the node has
//! left or rejoined the rotation.
//!
//! A failed `after_undrain` is retried until it succeeds. A new drain cancels the retries, which would
//! invite clients back to a database that is about to stop.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::{MutexExt as _, run_subprocess};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};
use aegis_updates_node::host_machine::{Failure, FailureKind};
use tokio::time::Instant;

use super::{HOOK_TIMEOUT, HookRunner, Hooks};

const UNDRAIN_HOOK_TIMEOUT: Duration = Duration::from_secs(10);
const UNDRAIN_RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl HookRunner {
    /// Runs the `after_drain` hook, and cancels any pending retry of `after_undrain`. A drain precedes a new
    /// restart, so the named hooks' `after` commands must run again too.
    pub(crate) async fn on_drained(&self, time_limit: Millis) -> Result<(), Failure> {
        let _guard = self.drain_hook_lock.lock().await;
        *self.undrain_failure.locked() = None;
        *self.after_hooks_done.locked() = false;
        let time_limit = time_limit.as_duration().min(HOOK_TIMEOUT);
        let result = self.run_hook(|hooks| hooks.after_drain, time_limit).await;
        result.map_err(|why| {
            Failure::new(
                FailureKind::Permanent,
                format!("hook after_drain failed: {why:#}"),
            )
        })
    }

    /// Runs the `after_undrain` hook. If the hook fails, the node still returns to rotation. But
    /// `run_checks` then fails until a retry succeeds, so the soak cannot end and the roll does not move
    /// on.
    pub(crate) async fn on_undrained(&self) {
        let _guard = self.drain_hook_lock.lock().await;
        self.run_after_undrain().await;
    }

    /// Runs the `after_undrain` hook, and records or clears its failure. The caller holds `drain_hook_lock`.
    async fn run_after_undrain(&self) {
        let result = self
            .run_hook(|hooks| hooks.after_undrain, UNDRAIN_HOOK_TIMEOUT)
            .await;
        let Err(why) = result else {
            *self.undrain_failure.locked() = None;
            return;
        };
        let problem = ProblemKind::UndrainHookFailed.because(&format!("{why:#}"));
        tracing::warn!(
            why = problem.text.as_str(),
            "failed to announce that this node is back in service"
        );
        *self.undrain_failure.locked() = Some((Instant::now(), problem));
    }

    /// Retries a failed `after_undrain` hook in the background, if a retry is due.
    pub(crate) fn retry_undrain_hook(self: &Arc<Self>) {
        let is_due = |(at, _): &(Instant, HostProblem)| at.elapsed() >= UNDRAIN_RETRY_INTERVAL;
        if self.undrain_failure.locked().as_ref().is_some_and(is_due) {
            let runner = Arc::clone(self);
            tokio::spawn(async move {
                let _guard = runner.drain_hook_lock.lock().await;
                // The node may have been drained again while this task waited for the lock.
                if runner.undrain_failure.locked().is_some() {
                    runner.run_after_undrain().await;
                }
            });
            // Reset the timer so that no second retry is spawned in the meantime.
            if let Some((at, _)) = self.undrain_failure.locked().as_mut() {
                *at = Instant::now();
            }
        }
    }

    /// Reloads the configuration and runs the command that `select` takes from it.
    async fn run_hook(
        &self,
        select: fn(Hooks) -> Vec<String>,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let (_, hooks) = self.load_config().await?;
        Ok(run_subprocess(&select(hooks), &self.node, "", limit).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::availability::checks::Checks;

    /// A retry after a new drain would make a load balancer that is driven by the hooks send
    /// clients to a database that is about to stop.
    #[tokio::test]
    async fn undrain_retry_is_dropped_after_a_new_drain() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("heard");
        let hook = |marker: &str| {
            let script = format!("echo {marker} >> {}", log.display());
            vec!["/bin/sh".to_owned(), "-c".to_owned(), script]
        };
        let hooks = Hooks {
            after_drain: hook("left"),
            after_undrain: hook("back"),
            ..Hooks::default()
        };
        let loader = move || Ok((Checks::default(), hooks.clone()));
        let runner = HookRunner::new("n1".to_owned(), Arc::new(loader));
        let long_ago = Instant::now() - UNDRAIN_RETRY_INTERVAL;
        *runner.undrain_failure.locked() =
            Some((long_ago, ProblemKind::UndrainHookFailed.because("exit 1")));
        runner.retry_undrain_hook();
        // On this single-threaded runtime, the retry task cannot start until this task yields, so
        // the drain gets the lock first.
        runner.on_drained(Millis::seconds(5)).await.unwrap();
        // Wait for the retry task, which is next in line for the lock.
        drop(runner.drain_hook_lock.lock().await);
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "left\n");
        runner.on_undrained().await;
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "left\nback\n");
    }
}
