//! Runs the hooks and checks that are defined in this host's configuration file.
//!
//! Hooks are commands that run when the node is drained or returns to rotation, when a database
//! backup must be restored, or when a plan names them. Checks decide whether a new release works on
//! this host. The file is read again for each use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::host_machine::{Failure, FailureKind, Gave, Restore};
use aegis_updates_core::plans::progress::Step;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Executor;
use crate::checks::{Checks, Objection};
use crate::files::off_runtime;
use crate::lock::ExecutorLock;
use crate::{adapter, program};

/// The timeout for the `after_undrain` hook.
const TELLING_MAX: Duration = Duration::from_secs(10);
/// The interval between retries of a failed `after_undrain` hook.
const TOLD_AGAIN: Duration = Duration::from_secs(10);
/// The timeout for `after_drain` and named hooks. It is short because the node may be out of
/// rotation while they run.
const HOOK_MAX: Duration = Duration::from_secs(30);

/// The `[hooks]` section of the configuration. Each hook is a program followed by its arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Hooks {
    /// Runs after the node is drained and before its database stops. If it fails, the node returns
    /// to rotation unchanged.
    pub after_drain: Vec<String>,
    /// Runs when the node may receive traffic again. If it fails, it is retried, and no other node
    /// is updated until it succeeds.
    pub after_undrain: Vec<String>,
    /// Replaces the data with the database backup named in `BACKUP`, while the database is stopped.
    /// Must be safe to run again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restore: Vec<String>,
    /// Hooks that run only for plans that name them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<NodeName, Named>,
}

/// The commands for `roll --hook NAME`. Both must be idempotent, because they may run again after a
/// failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Named {
    /// Runs after the node is drained and before its database stops. If it fails, the node returns
    /// to rotation unchanged.
    pub before: Vec<String>,
    /// Runs once the node serves the new release. If it fails, the update fails on this node.
    pub after: Vec<String>,
}

/// Selects the `before` or `after` command of a named hook.
#[derive(Debug, Clone, Copy)]
pub enum When {
    Before,
    After,
}

/// Loads the current checks and hooks from the configuration file. Blocking.
pub type Read = Arc<dyn Fn() -> Result<(Checks, Hooks), String> + Send + Sync>;

/// Runs this host's hooks and checks, and remembers their latest failures.
pub struct Local {
    /// The node's name.
    node: String,
    read: Read,
    /// The failure message from the latest run of the checks.
    objection: Mutex<Option<String>>,
    /// When and why the `after_undrain` hook last failed, until it succeeds.
    unheard: Mutex<Option<(Instant, String)>>,
    /// Whether the plan's `after` hooks have succeeded. The checks run repeatedly, and the hooks
    /// must not run with them each time.
    is_finished: Mutex<bool>,
    /// Serializes the `after_drain` and `after_undrain` hooks, so that they run in order.
    telling: tokio::sync::Mutex<()>,
}

impl Local {
    pub fn new(node: String, read: Read) -> Arc<Self> {
        Arc::new(Self {
            node,
            read,
            objection: Mutex::default(),
            unheard: Mutex::default(),
            is_finished: Mutex::default(),
            telling: tokio::sync::Mutex::default(),
        })
    }

    /// Returns an instance with no hooks and no checks.
    pub fn silent() -> Arc<Self> {
        Self::new(String::new(), Arc::new(|| Ok(Default::default())))
    }

    async fn now(&self) -> Result<(Checks, Hooks), String> {
        let read = Arc::clone(&self.read);
        off_runtime(move || read()).await
    }

    /// Returns a problem to report to the operator: a failing check during the soak, or a failed
    /// `after_undrain` hook.
    pub fn trouble(&self, step: Option<Step>) -> Option<String> {
        let objection = || locked(&self.objection).clone();
        let objection = (step == Some(Step::Soaking)).then(objection).flatten();
        objection.or_else(|| locked(&self.unheard).as_ref().map(|(_, why)| why.clone()))
    }

    /// Runs the `after_drain` hook, and cancels any pending retry of `after_undrain`.
    pub async fn tell_drained(&self, within: Millis) -> Result<(), Failure> {
        let _turn = self.telling.lock().await;
        *locked(&self.unheard) = None;
        *locked(&self.is_finished) = false;
        let told = match self.now().await {
            Ok((_, hooks)) => program::run(
                &hooks.after_drain,
                &self.node,
                "",
                within.as_duration().min(HOOK_MAX),
            )
            .await
            .map_err(|error| error.to_string()),
            Err(why) => Err(why),
        };
        told.map_err(|why| {
            Failure::new(
                FailureKind::Lasting,
                format!("hook after_drain failed: {why}"),
            )
        })
    }

    /// Returns the restore hook's command. Rejects a backup name with unsafe characters, because
    /// the name comes from the Raft log and is passed to an operator's script.
    pub async fn restorer(&self, backup: &str) -> Result<Vec<String>, Failure> {
        let (_, hooks) = self
            .now()
            .await
            .map_err(|why| Failure::new(FailureKind::Passing, why))?;
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-:+".contains(letter);
        let why = if hooks.restore.is_empty() {
            let what = "restore a backup automatically; set `restore` under [hooks] in this host's configuration";
            adapter::Error::AdapterCannot { what }.to_string()
        } else if backup.is_empty()
            || backup.starts_with(['.', '-'])
            || !backup.chars().all(is_plain)
        {
            format!(
                "the database returned the backup name {backup:?}, which is not safe to pass to the restore hook"
            )
        } else {
            return Ok(hooks.restore);
        };
        Err(Failure::new(FailureKind::Lasting, why))
    }

    pub async fn restore(&self, restore: &Restore, lock: &ExecutorLock) -> Result<(), Failure> {
        let Restore { backup, timeout } = restore;
        let words = self.restorer(backup).await?;
        let variables = [("NODE", self.node.as_str()), ("BACKUP", backup)];
        let ran = program::run_holding(lock, &words, &variables, timeout.as_duration()).await;
        ran.map_err(|error| {
            Failure::new(
                FailureKind::Lasting,
                format!("failed to restore database backup {backup}: {error}"),
            )
        })?;
        // Sync every file system, because the hook may have written anywhere. After a power loss,
        // the old binary starts automatically and needs the restored data.
        off_runtime(rustix::fs::sync).await;
        tracing::warn!(backup, "restored the database backup");
        Ok(())
    }

    /// Checks that the plan's named hooks are defined, before the node is changed. Also resets the
    /// `after` hooks for the new update.
    pub async fn has(&self, names: &[NodeName]) -> Result<(), Failure> {
        *locked(&self.is_finished) = false;
        self.named(names).await.map(drop)
    }

    pub async fn run_named(&self, names: &[NodeName], when: When) -> Result<(), Failure> {
        for (name, named) in self.named(names).await? {
            let (words, when) = match when {
                When::Before => (named.before, "before"),
                When::After => (named.after, "after"),
            };
            let ran = program::run(&words, &self.node, "", HOOK_MAX).await;
            ran.map_err(|error| {
                let why = format!("hook {name}.{when} failed: {error}");
                Failure::new(FailureKind::Lasting, why)
            })?;
        }
        Ok(())
    }

    async fn named(&self, names: &[NodeName]) -> Result<Vec<(NodeName, Named)>, Failure> {
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let unread = |why| Failure::new(FailureKind::Passing, why);
        let (_, hooks) = self.now().await.map_err(unread)?;
        let found = names.iter().map(|name| {
            let named = hooks.named.get(name).cloned();
            named.map(|named| (name.clone(), named)).ok_or_else(|| {
                let why = format!(
                    "hook {name} is not defined on this host; add a [hooks.named.{name}] section to its configuration"
                );
                Failure::new(FailureKind::Lasting, why)
            })
        });
        found.collect()
    }

    /// Runs the `after_undrain` hook. A failure never keeps the node out of rotation, but no other
    /// node is updated until a retry succeeds.
    pub async fn tell_undrained(&self) {
        let _turn = self.telling.lock().await;
        self.run_after_undrain().await;
    }

    async fn run_after_undrain(&self) {
        let told = match self.now().await {
            Ok((_, hooks)) => {
                let ran = program::run(&hooks.after_undrain, &self.node, "", TELLING_MAX).await;
                ran.map_err(|error| error.to_string())
            }
            Err(why) => Err(why),
        };
        let why = told
            .err()
            .map(|why| format!("hook after_undrain failed: {why}"));
        if let Some(why) = &why {
            tracing::warn!(why, "failed to announce that this node is back in rotation");
        }
        *locked(&self.unheard) = why.map(|why| (Instant::now(), why));
    }

    /// Retries a failed `after_undrain` hook in the background, if a retry is due.
    pub fn tell_again(self: &Arc<Self>) {
        let is_due = |unheard: &(Instant, String)| unheard.0.elapsed() >= TOLD_AGAIN;
        if locked(&self.unheard).as_ref().is_some_and(is_due) {
            let local = Arc::clone(self);
            tokio::spawn(async move {
                let _turn = local.telling.lock().await;
                // The node may have been drained again while this task waited for the lock.
                if locked(&local.unheard).is_some() {
                    local.run_after_undrain().await;
                }
            });
            // Reset the timer so that no second retry is spawned in the meantime.
            if let Some((at, _)) = locked(&self.unheard).as_mut() {
                *at = Instant::now();
            }
        }
    }

    /// Runs the configured checks and returns the first failure. A failed `after_undrain` hook
    /// counts as a transient failure.
    async fn asked(&self, within: Millis) -> Result<(), (FailureKind, String)> {
        if let Some((_, why)) = locked(&self.unheard).clone() {
            return Err((FailureKind::Passing, why));
        }
        let (checks, _) = self
            .now()
            .await
            .map_err(|why| (FailureKind::Passing, why))?;
        for (name, check) in &checks {
            let asked = check.ask(&self.node, within.as_duration()).await;
            asked.map_err(|objection| match objection {
                Objection::Failed(why) => {
                    (FailureKind::Lasting, format!("check {name} failed: {why}"))
                }
                Objection::Unknown(why) => (
                    FailureKind::Passing,
                    format!("check {name} returned no result: {why}"),
                ),
            })?;
        }
        Ok(())
    }
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Executor {
    /// Runs the plan's `after` hooks once, and then this host's checks of the new release.
    pub(super) async fn check(&self, hooks: &[NodeName], within: Millis) -> Result<Gave, Failure> {
        if !*locked(&self.local.is_finished) {
            self.local.run_named(hooks, When::After).await?;
            *locked(&self.local.is_finished) = true;
        }
        let asked = self.local.asked(within).await;
        *locked(&self.local.objection) = asked.as_ref().err().map(|(_, why)| why.clone());
        asked
            .map(|()| Gave::Nothing)
            .map_err(|(kind, why)| Failure::new(kind, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a load balancer that is driven by the hooks would send clients to a database that
    /// is about to stop.
    #[tokio::test]
    async fn nobody_hears_of_a_return_after_the_node_has_left_again() {
        let directory = tempfile::tempdir().unwrap();
        let heard = directory.path().join("heard");
        let hook = |what: &str| {
            let script = format!("echo {what} >> {}", heard.display());
            vec!["/bin/sh".to_owned(), "-c".to_owned(), script]
        };
        let hooks = Hooks {
            after_drain: hook("left"),
            after_undrain: hook("back"),
            ..Hooks::default()
        };
        let read = move || Ok((Checks::default(), hooks.clone()));
        let local = Local::new("n1".to_owned(), Arc::new(read));
        let long_ago = Instant::now() - TOLD_AGAIN;
        *locked(&local.unheard) = Some((long_ago, "it failed".to_owned()));
        local.tell_again();
        // On this single-threaded runtime, the retry task cannot start until this task yields, so
        // the drain gets the lock first.
        local.tell_drained(Millis::seconds(5)).await.unwrap();
        drop(local.telling.lock().await);
        assert_eq!(std::fs::read_to_string(&heard).unwrap(), "left\n");
        local.tell_undrained().await;
        assert_eq!(std::fs::read_to_string(&heard).unwrap(), "left\nback\n");
    }

    #[tokio::test]
    async fn a_plan_has_its_own_programs_run_by_name_and_no_others() {
        let directory = tempfile::tempdir().unwrap();
        let heard = directory.path().join("heard");
        let named = Named {
            before: [
                "/bin/sh",
                "-c",
                &format!("echo $NODE > {}", heard.display()),
            ]
            .map(str::to_owned)
            .to_vec(),
            after: vec!["/bin/false".to_owned()],
        };
        let names: Vec<NodeName> = vec!["migrate".parse().unwrap()];
        let hooks = Hooks {
            named: [(names[0].clone(), named)].into(),
            ..Hooks::default()
        };
        let read = move || Ok((Checks::default(), hooks.clone()));
        let local = Local::new("n1".to_owned(), Arc::new(read));
        local.run_named(&[], When::Before).await.unwrap();
        assert!(!heard.exists());
        local.has(&names).await.unwrap();
        local.run_named(&names, When::Before).await.unwrap();
        assert_eq!(std::fs::read_to_string(&heard).unwrap(), "n1\n");
        let failed = local.run_named(&names, When::After).await;
        assert!(failed.unwrap_err().detail.contains("migrate.after failed"));
        let missing = local.has(&["other".parse().unwrap()]).await.unwrap_err();
        assert!(
            missing.detail.contains("[hooks.named.other]"),
            "{missing:?}"
        );
    }
}
