//! Runs the operator's `after_start` hook, which makes a started database usable, for example by
//! unsealing its vault.
//!
//! The hook must succeed once for each process of the database. `HookRunner::last_started`
//! remembers the last process and its result, so several callers can ask for the hook without
//! running it twice.
//!
//! The fence may block the hook like any other client. The executor then runs the hook in the background,
//! and collects the result later with `finish_after_start`.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::{ProcessIdentity, run_subprocess};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{Failure, FailureKind, HealthProbe, Ledger};
use tokio::time::{Instant, sleep};

use super::HookRunner;
use crate::executor::probes::to_identity;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The hook's state for one process of the database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct AfterStart {
    process: ProcessIdentity,
    /// The hook has succeeded, or is no longer needed because the process has exited.
    is_done: bool,
}

/// How often to run a hook that has already failed for the same process.
#[derive(PartialEq, Eq)]
enum AfterFailure {
    KeepRetrying,
    TryOnce,
}

impl HookRunner {
    /// Runs the hook for a process that has just started, and retries it for up to `time_limit`. Does
    /// nothing if the hook has already succeeded for that process.
    pub(crate) async fn on_started(
        &self,
        process: ProcessIdentity,
        time_limit: Duration,
    ) -> Result<(), Failure> {
        self.run_after_start(process, time_limit, AfterFailure::KeepRetrying)
            .await
    }

    /// Waits for the hook that is running in the background, and returns its result. If that hook has
    /// failed, the firewall rules may have been the cause, so it gets one more attempt. If the hook has not
    /// run for `process` at all, this behaves like `on_started`.
    pub(crate) async fn finish_after_start(
        &self,
        process: ProcessIdentity,
        time_limit: Duration,
    ) -> Result<(), Failure> {
        self.run_after_start(process, time_limit, AfterFailure::TryOnce)
            .await
    }

    /// Whether the hook is running. `last_started` is locked for exactly that time.
    pub(crate) fn is_after_start_running(&self) -> bool {
        self.last_started.try_lock().is_err()
    }

    /// Runs the hook until it succeeds, `time_limit` passes or the process exits.
    async fn run_after_start(
        &self,
        process: ProcessIdentity,
        time_limit: Duration,
        after_failure: AfterFailure,
    ) -> Result<(), Failure> {
        let done = Some(AfterStart {
            process,
            is_done: true,
        });
        let unfinished = Some(AfterStart {
            process,
            is_done: false,
        });
        let mut last = self.last_started.lock().await;
        if *last == done {
            return Ok(());
        }
        let has_failed = *last == unfinished;
        let retries = !has_failed || after_failure == AfterFailure::KeepRetrying;
        *last = unfinished;
        // Stop waiting for the hook once the process has exited. Otherwise, if a new release crashed, this
        // call would keep `last_started` locked, and delay the hook for the process that the rollback
        // starts.
        let exited = async {
            sleep(RETRY_INTERVAL).await;
            while process.is_running() {
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            result = self.run_hook_command(process, time_limit, retries) => result?,
            () = exited => {}
        }
        *last = done;
        Ok(())
    }

    /// Runs the hook's command. If `retries` is set, a failed command is run again, because the database
    /// may not have opened its port yet. If the database exits, this returns `Ok`, because the verification
    /// that follows the start reports the exit.
    async fn run_hook_command(
        &self,
        process: ProcessIdentity,
        time_limit: Duration,
        retries: bool,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        let time_left = || time_limit.saturating_sub(started.elapsed());
        let command = match self.load_config().await {
            Ok((_, hooks)) => hooks.after_start,
            // An unreadable configuration does not fail the start. Most hosts have no such hook, and a
            // database that needs it fails its verification.
            Err(why) => {
                tracing::warn!(
                    why = format!("{why:#}"),
                    "failed to read the hooks after a start"
                );
                return Ok(());
            }
        };
        while let Err(error) = run_subprocess(&command, &self.node, "", time_left()).await {
            if !process.is_running() {
                break;
            }
            // Do not retry in the last second. That attempt could time out, and the timeout would hide
            // this more useful error.
            if !retries || time_left() < RETRY_INTERVAL * 4 {
                let why = format!("hook after_start failed: {error}");
                tracing::warn!("{why}");
                return Err(Failure::new(FailureKind::Permanent, why));
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Runs the hook in the background if the node is being verified and the hook has not run for its
    /// process. That happens if the daemon was killed during the restart, and the process manager started
    /// the database without the daemon.
    pub(crate) fn run_missed_after_start(self: &Arc<Self>, ledger: &Ledger, probe: &HealthProbe) {
        let (Some(Step::Verifying), Some(work), Some(process)) =
            (ledger.step(), &ledger.work, probe.process)
        else {
            return;
        };
        let process = to_identity(process);
        let is_missed = self
            .last_started
            .try_lock()
            .is_ok_and(|last| process.is_running() && last.is_none_or(|it| it.process != process));
        if is_missed {
            let runner = Arc::clone(self);
            let time_limit = work.intent.deadlines.start.as_duration();
            tokio::spawn(async move { runner.on_started(process, time_limit).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::availability::checks::Checks;
    use crate::executor::Hooks;

    /// Runs `script` as the hook, with a temporary directory in `NODE`.
    async fn run(script: &str, process: ProcessIdentity, seconds: u64) -> Result<(), Failure> {
        let directory = tempfile::tempdir().unwrap();
        let hooks = Hooks {
            after_start: ["sh", "-c", script].map(str::to_owned).to_vec(),
            ..Hooks::default()
        };
        let loader = move || Ok((Checks::default(), hooks.clone()));
        let runner = HookRunner::new(directory.path().display().to_string(), Arc::new(loader));
        runner
            .on_started(process, Duration::from_secs(seconds))
            .await
    }

    #[tokio::test]
    async fn hook_is_repeated_until_success_timeout_or_exit() {
        let running = ProcessIdentity::from_pid(std::process::id()).unwrap();
        let fails_once = "! mkdir $NODE/tried";
        run(fails_once, running, 20).await.unwrap();
        let failure = run("false", running, 1).await.unwrap_err();
        assert!(failure.detail.starts_with("hook after_start failed"));
        let exited = ProcessIdentity {
            start_ticks: 0,
            ..running
        };
        run("false", exited, 20).await.unwrap();
    }
}
