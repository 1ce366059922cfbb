//! Runs the hooks and checks that are defined in this host's configuration file.
//!
//! A *hook* is an operator's command that runs at a fixed point of an update, for example to tell a load
//! balancer that the node has been drained. A *named hook* runs only in a plan that requests it with
//! `roll --hook NAME`. A *check* is an operator's test of whether a new release works on this host. The
//! checks run at the end of the *soak*, the time for which an updated node must stay healthy, and must pass
//! before the roll moves on. The configuration file is read again for each use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_database::AdapterError;
use aegis_updates_host_os::{
    ExecutorLock, MutexExt as _, run_blocking, run_locked, run_subprocess,
};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_node::host_machine::{EffectOutput, Failure, FailureKind, Restore};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Executor;
use super::after_start::AfterStart;
use crate::availability::checks::{CheckFailure, Checks};

/// The timeout for the `after_undrain` hook.
const UNDRAIN_HOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between retries of a failed `after_undrain` hook.
const UNDRAIN_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout for `after_drain` and named hooks. It is short because the node may be out of
/// rotation while they run.
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);

/// The `[hooks]` section of the configuration. Each hook is a program followed by its arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Hooks {
    /// Runs after the node is drained and before its database stops. If it fails, the node returns
    /// to rotation unchanged.
    pub after_drain: Vec<String>,
    /// If `manager = "command"` is configured, this command stops the database, and no signal is sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stop: Vec<String>,
    /// Runs after a start and before the node returns to rotation, and is repeated until it succeeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after_start: Vec<String>,
    /// Runs when the node may receive traffic again. If it fails, it is retried, and no other node
    /// is updated until it succeeds.
    pub after_undrain: Vec<String>,
    /// Replaces the data with the database backup named in the `BACKUP` environment variable, while
    /// the database is stopped. Must be safe to run again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restore: Vec<String>,
    /// Hooks that run only for plans that name them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<HookName, NamedHook>,
}

/// The commands for `roll --hook NAME`. Both must be idempotent, because they may run again after a
/// failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NamedHook {
    /// Runs after the node is drained and before its database stops. If it fails, the node returns
    /// to rotation unchanged.
    pub before: Vec<String>,
    /// Runs once the node serves the new release. If it fails, the update fails on this node.
    pub after: Vec<String>,
}

/// Selects the `before` or `after` command of a named hook.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HookPhase {
    Before,
    After,
}

/// Loads the current checks and hooks from the configuration file. Blocking.
pub(crate) type ConfigLoader = Arc<dyn Fn() -> anyhow::Result<(Checks, Hooks)> + Send + Sync>;

/// Runs this host's hooks and checks, and remembers their latest failures.
pub struct HookRunner {
    /// The node's name.
    pub(super) node: String,
    config_loader: ConfigLoader,
    /// The failure from the latest run of the checks.
    check_failure: Mutex<Option<HostProblem>>,
    /// When and why the `after_undrain` hook last failed, until it succeeds.
    undrain_failure: Mutex<Option<(Instant, HostProblem)>>,
    /// Whether the `after` commands of the plan's named hooks have succeeded in this update.
    /// `Executor::check` is called repeatedly, and must not run those commands each time.
    after_hooks_done: Mutex<bool>,
    /// Serializes the `after_drain` and `after_undrain` hooks, so that they run in order.
    hook_lock: tokio::sync::Mutex<()>,
    /// The last run of the `after_start` hook. Locked while the hook runs.
    pub(super) last_started: tokio::sync::Mutex<Option<AfterStart>>,
}

impl HookRunner {
    pub fn new(node: String, loader: ConfigLoader) -> Arc<Self> {
        Arc::new(Self {
            node,
            config_loader: loader,
            check_failure: Mutex::default(),
            undrain_failure: Mutex::default(),
            after_hooks_done: Mutex::default(),
            hook_lock: tokio::sync::Mutex::default(),
            last_started: tokio::sync::Mutex::default(),
        })
    }

    /// Returns an instance with no hooks and no checks.
    pub(crate) fn empty() -> Arc<Self> {
        Self::new(String::new(), Arc::new(|| Ok(Default::default())))
    }

    pub(super) async fn load_config(&self) -> anyhow::Result<(Checks, Hooks)> {
        let loader = Arc::clone(&self.config_loader);
        run_blocking(move || loader()).await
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

    /// Returns a problem to report to the operator: a failed check while the node is soaking, or else a
    /// failed `after_undrain` hook. `step` is the current step of the node's update.
    pub(crate) fn problem(&self, step: Option<Step>) -> Option<HostProblem> {
        let check_failure = || self.check_failure.locked().clone();
        let check_failure = (step == Some(Step::Soaking)).then(check_failure).flatten();
        check_failure.or_else(|| {
            self.undrain_failure
                .locked()
                .as_ref()
                .map(|(_, why)| why.clone())
        })
    }

    /// Runs the `after_drain` hook. Also cancels any pending retry of `after_undrain`, which would invite
    /// clients back to a database that is about to stop. A drain precedes a new restart, so this resets
    /// `after_hooks_done` too.
    pub(crate) async fn on_drained(&self, time_limit: Millis) -> Result<(), Failure> {
        let _guard = self.hook_lock.lock().await;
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

    /// Returns the restore hook's command, or fails if none is configured. Rejects a backup name with
    /// unsafe characters, because the name comes from the Raft log and is passed to an operator's script.
    pub(crate) async fn restore_command(&self, backup: &str) -> Result<Vec<String>, Failure> {
        let (_, hooks) = self.load_config().await.map_err(config_error)?;
        let is_safe_char =
            |character: char| character.is_ascii_alphanumeric() || "._-:+".contains(character);
        let why = if hooks.restore.is_empty() {
            let what = "restore a backup automatically; set `restore` under [hooks] in this host's configuration";
            AdapterError::Unsupported { what }.to_string()
        } else if backup.is_empty()
            || backup.starts_with(['.', '-'])
            || !backup.chars().all(is_safe_char)
        {
            format!(
                "the database returned the backup name {backup:?}, which is not safe to pass to the restore hook"
            )
        } else {
            return Ok(hooks.restore);
        };
        Err(Failure::new(FailureKind::Permanent, why))
    }

    /// Restores a database backup with the restore hook. `lock` is the file lock that guards all work on
    /// the database, and the hook's PID is recorded with it. If this daemon dies, the next daemon finds
    /// that PID and kills the hook before it touches the database.
    pub(crate) async fn restore(
        &self,
        restore: &Restore,
        lock: &ExecutorLock,
    ) -> Result<(), Failure> {
        let Restore { backup, timeout } = restore;
        let command = self.restore_command(backup).await?;
        let variables = [("NODE", self.node.as_str()), ("BACKUP", backup)];
        let hook_result = run_locked(lock, &command, &variables, timeout.as_duration()).await;
        hook_result.map_err(|error| {
            Failure::new(
                FailureKind::Permanent,
                format!("failed to restore database backup {backup}: {error}"),
            )
        })?;
        // Sync every file system, because the hook may have written anywhere. After a power loss,
        // the old binary starts automatically and needs the restored data.
        run_blocking(rustix::fs::sync).await;
        tracing::warn!(backup, "restored the database backup");
        Ok(())
    }

    /// Checks that the plan's named hooks are defined, before the node is changed. Also resets
    /// `after_hooks_done`, so that their `after` commands run in the new update.
    pub(crate) async fn require_named(&self, names: &[HookName]) -> Result<(), Failure> {
        *self.after_hooks_done.locked() = false;
        self.resolve_named(names).await.map(drop)
    }

    /// Runs one phase of each named hook in order, and stops at the first failure.
    pub(crate) async fn run_named(
        &self,
        names: &[HookName],
        phase: HookPhase,
    ) -> Result<(), Failure> {
        for (name, named) in self.resolve_named(names).await? {
            let (command, phase) = match phase {
                HookPhase::Before => (named.before, "before"),
                HookPhase::After => (named.after, "after"),
            };
            let hook_result = run_subprocess(&command, &self.node, "", HOOK_TIMEOUT).await;
            hook_result.map_err(|error| {
                let why = format!("hook {name}.{phase} failed: {error}");
                Failure::new(FailureKind::Permanent, why)
            })?;
        }
        Ok(())
    }

    /// Looks up the named hooks in the configuration. Fails if one is not defined.
    async fn resolve_named(
        &self,
        names: &[HookName],
    ) -> Result<Vec<(HookName, NamedHook)>, Failure> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let (_, hooks) = self.load_config().await.map_err(config_error)?;
        let resolved = names.iter().map(|name| {
            let named = hooks.named.get(name).cloned();
            named.map(|named| (name.clone(), named)).ok_or_else(|| {
                let why = format!(
                    "hook {name} is not defined on this host; add a [hooks.named.{name}] section to its configuration"
                );
                Failure::new(FailureKind::Permanent, why)
            })
        });
        resolved.collect()
    }

    /// Runs the `after_undrain` hook. If the hook fails, the node still returns to rotation. But
    /// `run_checks` then fails until a retry succeeds, so the soak cannot end and the roll does not move
    /// on.
    pub(crate) async fn on_undrained(&self) {
        let _guard = self.hook_lock.lock().await;
        self.run_after_undrain().await;
    }

    /// Runs the `after_undrain` hook, and records or clears its failure. The caller holds `hook_lock`.
    async fn run_after_undrain(&self) {
        let result = self
            .run_hook(|hooks| hooks.after_undrain, UNDRAIN_HOOK_TIMEOUT)
            .await;
        let why = result
            .err()
            .map(|why| ProblemKind::UndrainHookFailed.because(&format!("{why:#}")));
        if let Some(why) = &why {
            tracing::warn!(
                why = why.text.as_str(),
                "failed to announce that this node is back in rotation"
            );
        }
        *self.undrain_failure.locked() = why.map(|why| (Instant::now(), why));
    }

    /// Retries a failed `after_undrain` hook in the background, if a retry is due.
    pub(crate) fn retry_undrain_hook(self: &Arc<Self>) {
        let is_due =
            |failure: &(Instant, HostProblem)| failure.0.elapsed() >= UNDRAIN_RETRY_INTERVAL;
        if self.undrain_failure.locked().as_ref().is_some_and(is_due) {
            let runner = Arc::clone(self);
            tokio::spawn(async move {
                let _guard = runner.hook_lock.lock().await;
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

    /// Runs the configured checks and returns the first failure. The failure is `Permanent` only if a check
    /// has rejected the release. An inconclusive check, an unreadable configuration and a failed
    /// `after_undrain` hook are `Transient`, because a retry may succeed.
    async fn run_checks(&self, time_limit: Millis) -> Result<(), (FailureKind, HostProblem)> {
        if let Some((_, why)) = self.undrain_failure.locked().clone() {
            return Err((FailureKind::Transient, why));
        }
        let (checks, _) = self.load_config().await.map_err(|why| {
            (
                FailureKind::Transient,
                HostProblem::other(format!("{why:#}")),
            )
        })?;
        for (name, check) in &checks {
            let result = check.run(&self.node, time_limit.as_duration()).await;
            let check = name.clone();
            let (kind, problem, why) = match result {
                Ok(()) => continue,
                Err(CheckFailure::Failed(why)) => (
                    FailureKind::Permanent,
                    ProblemKind::CheckFailed { check },
                    why,
                ),
                Err(CheckFailure::Unknown(why)) => (
                    FailureKind::Transient,
                    ProblemKind::CheckInconclusive { check },
                    why,
                ),
            };
            return Err((kind, problem.because(&why)));
        }
        Ok(())
    }
}

impl Executor {
    /// Runs the `after` commands of the plan's named `hooks`, unless they have already succeeded. Then runs
    /// this host's checks of the new release, and stores their result for `HookRunner::problem`.
    pub(super) async fn check(
        &self,
        hooks: &[HookName],
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        if !*self.hook_runner.after_hooks_done.locked() {
            self.hook_runner.run_named(hooks, HookPhase::After).await?;
            *self.hook_runner.after_hooks_done.locked() = true;
        }
        let result = self.hook_runner.run_checks(time_limit).await;
        *self.hook_runner.check_failure.locked() =
            result.as_ref().err().map(|(_, why)| why.clone());
        result
            .map(|()| EffectOutput::Nothing)
            .map_err(|(kind, why)| Failure::new(kind, why.text))
    }
}

fn config_error(error: anyhow::Error) -> Failure {
    Failure::new(FailureKind::Transient, format!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        drop(runner.hook_lock.lock().await);
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "left\n");
        runner.on_undrained().await;
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "left\nback\n");
    }

    #[tokio::test]
    async fn only_hooks_named_by_the_plan_are_run() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("heard");
        let named = NamedHook {
            before: ["/bin/sh", "-c", &format!("echo $NODE > {}", log.display())]
                .map(str::to_owned)
                .to_vec(),
            after: vec!["/bin/false".to_owned()],
        };
        let names: Vec<HookName> = vec!["migrate".parse().unwrap()];
        let hooks = Hooks {
            named: [(names[0].clone(), named)].into(),
            ..Hooks::default()
        };
        let loader = move || Ok((Checks::default(), hooks.clone()));
        let runner = HookRunner::new("n1".to_owned(), Arc::new(loader));
        runner.run_named(&[], HookPhase::Before).await.unwrap();
        assert!(!log.exists());
        runner.require_named(&names).await.unwrap();
        runner.run_named(&names, HookPhase::Before).await.unwrap();
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "n1\n");
        let failed = runner.run_named(&names, HookPhase::After).await;
        assert!(failed.unwrap_err().detail.contains("migrate.after failed"));
        let missing = runner
            .require_named(&["other".parse().unwrap()])
            .await
            .unwrap_err();
        assert!(
            missing.detail.contains("[hooks.named.other]"),
            "{missing:?}"
        );
    }
}
