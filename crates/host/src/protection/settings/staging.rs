//! Decides whether a plan may start the database with its next settings, and records them.

use std::collections::BTreeMap;

use aegis_updates_host_managers::{Declared, Hidden};
use aegis_updates_host_os::{Launch, run_blocking};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::fleet::intent::{Goal, Intent};

use super::StartSettings;
use super::messages::{Note, Refusal};
use super::next::{NextStart, Source};
use super::staged::Staged;
use crate::protection::state_file::StateGuard;

/// What determines how a plan treats the next settings.
#[derive(Clone, Copy)]
struct Conditions {
    allows_drift: bool,
    skips_rehearsal: bool,
    is_restart_plan: bool,
    /// The host understands only Aegis's flags.
    is_aegis: bool,
}

impl StartSettings {
    /// Checks and records the settings of the task's start, and returns the findings for the operator.
    ///
    /// It runs before the rehearsal, and again before the stop, because the operator can edit a unit in
    /// between. The second run changes nothing if the rehearsed settings still apply.
    pub(in crate::protection) async fn stage(
        &self,
        state: &mut StateGuard<'_>,
        task: &DataTask,
        intent: &Intent,
        is_rehearsal: bool,
    ) -> Result<Vec<String>, Refusal> {
        let previous = state.settings.clone();
        let of_this_plan = previous.as_ref().filter(|it| it.plan == intent.plan);
        // A rehearsal always reads the settings again. Only the run before the stop can reuse them.
        let rehearsed = of_this_plan.filter(|_| !is_rehearsal);
        let conditions = Conditions {
            allows_drift: match &intent.goal {
                Goal::Stage { allow_drift, .. } => *allow_drift,
                _ => of_this_plan.is_some_and(|it| it.allows_drift),
            },
            skips_rehearsal: task.policy.skip_rehearsal,
            is_restart_plan: intent.restart,
            is_aegis: self.site.adapter.as_aegis().is_ok(),
        };

        // This records the settings of the running process. A database that never ran has none to compare.
        state.observe_process().await?;
        let Some(running) = state.last_launch().cloned() else {
            return Ok(Vec::new());
        };
        if let Some(rehearsed) = rehearsed
            && self.pm2_can_apply(rehearsed, &running).await?
        {
            return Ok(Vec::new());
        }
        let (mut next, notes) = self.next_start(&running).await?;
        if rehearsed.is_some_and(|it| it.next.edit == next.edit) {
            return Ok(Vec::new());
        }

        let mut findings = Vec::new();
        if next.description.is_some() {
            findings.push(next.to_string());
        }
        for note in notes {
            findings.extend(conditions.judge(note)?);
        }
        if conditions.must_check(&next) {
            next.check(&running, conditions.is_aegis, &self.site.helper)
                .await?;
        }
        if !conditions.can_rehearse(&next) {
            // The trials use the running process's settings instead.
            next.launch = running;
            if next.description.is_some() {
                findings.push(Note::Hidden(Hidden::UnknownFlags).to_string());
            }
        }

        let staged = Staged::new(
            intent.plan,
            conditions.allows_drift,
            next,
            previous.as_ref(),
        );
        if staged.next.is_drift() && !conditions.allows_drift {
            return Err(Refusal::Drift(staged.next.into()));
        }
        // An earlier rehearsal says nothing about these settings.
        state.records.forget_rehearsal();
        state.settings = Some(staged);
        state.persist().await?;
        Ok(findings)
    }

    /// Whether PM2 can get exactly the rehearsed edit, even if its ecosystem file has changed again.
    ///
    /// A retry reads the file again, because the operator may have corrected it.
    async fn pm2_can_apply(&self, rehearsed: &Staged, running: &Launch) -> Result<bool, Refusal> {
        if rehearsed.was_tried || !rehearsed.is_ecosystem() {
            return Ok(false);
        }
        let Declared::Pm2(stored) = self.site.process.declared(running).await? else {
            return Ok(false);
        };
        // If the undo would change nothing, PM2 still has the values that the edit replaces.
        Ok(stored.settings.with(&rehearsed.undo) == stored.settings)
    }
}

impl Conditions {
    /// Turns a note into a refusal or a finding. Returns `None` if it does not concern this plan.
    fn judge(self, note: Note) -> Result<Option<String>, Refusal> {
        match note {
            Note::Hidden(why @ Hidden::MissingFile(_)) => Err(Refusal::CannotStart(why)),
            // The plan asks for edits that cannot be read. Any other plan keeps PM2's settings.
            Note::NotEvaluated { .. } | Note::UnreadableBaseline(_) if self.allows_drift => {
                Err(Refusal::NotEvaluated(note))
            }
            // These settings would not have been rehearsed anyway.
            Note::Hidden(_) if !self.is_aegis || self.skips_rehearsal => Ok(None),
            _ if note.concerns_only_restarts() && !self.is_restart_plan => Ok(None),
            _ => Ok(Some(note.for_finding())),
        }
    }

    /// Whether an edit of the port or the data directory is refused.
    ///
    /// Under the built-in supervisor, only a plan can apply new settings. `--skip-rehearsal` therefore
    /// waives the check there, or such a node could never change either.
    fn must_check(self, next: &NextStart) -> bool {
        next.source != Source::Configuration || !self.skips_rehearsal
    }

    /// For a database other than Aegis, an edit is rehearsed only if it is in the daemon's own configuration.
    fn can_rehearse(self, next: &NextStart) -> bool {
        self.is_aegis || next.source == Source::Configuration
    }
}

impl StartSettings {
    /// Reads the next settings from the configuration under the built-in supervisor, and otherwise from
    /// the process manager.
    pub(super) async fn next_start(
        &self,
        running: &Launch,
    ) -> Result<(NextStart, Vec<Note>), Refusal> {
        let read = self.site.configured_launch.clone();
        let Some(launch) = run_blocking(move || read()).await else {
            return Ok(NextStart::declared(&*self.site.process, &self.site.helper, running).await?);
        };
        // Aegis's arguments can always be compared with the configured ones. Another database may overwrite
        // its own while it runs, so they are compared only if the supervisor reports a change.
        let status = self.site.process.manager_status().await;
        let must_compare = status.pending_changes.or(status.drift).is_some()
            || self.site.adapter.as_aegis().is_ok();
        let next = NextStart::configured(running, launch, must_compare);
        Ok((next, Vec::new()))
    }

    /// Stores the settings of the running process, and returns the environment of the next start, or else
    /// the best known one.
    pub(crate) async fn discover_environment(&self) -> BTreeMap<String, String> {
        let running = async {
            let mut state = self.state_file.lock().await.ok()?;
            let _ = state.observe_process().await;
            state.last_launch().cloned()
        };
        let Some(running) = running.await else {
            return BTreeMap::new();
        };
        let next = self.next_start(&running).await;
        next.map_or(running.environment, |(next, _)| next.launch.environment)
    }
}
