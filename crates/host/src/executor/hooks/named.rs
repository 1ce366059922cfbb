//! Runs the *named hooks*, which run only in a plan that requests them with `roll --hook NAME`.

use aegis_updates_host_os::{MutexExt as _, run_subprocess};
use aegis_updates_model::base::ids::HookName;
use aegis_updates_node::host_machine::{Failure, FailureKind};

use super::{HOOK_TIMEOUT, HookRunner, NamedHook, config_error};

/// Selects the `before` or `after` command of a named hook.
#[derive(Debug, Clone, Copy)]
pub(crate) enum HookPhase {
    Before,
    After,
}

impl HookRunner {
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
        let mut resolved = Vec::new();
        for name in names {
            let Some(hook) = hooks.named.get(name) else {
                let why = format!(
                    "hook {name} is not defined on this host; add a [hooks.named.{name}] section to its configuration"
                );
                return Err(Failure::new(FailureKind::Permanent, why));
            };
            resolved.push((name.clone(), hook.clone()));
        }
        Ok(resolved)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::availability::checks::Checks;
    use crate::executor::Hooks;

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
