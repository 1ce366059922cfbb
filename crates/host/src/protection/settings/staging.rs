//! Decides whether a plan may start the database with its next settings, and records them.
//!
//! The settings are the database's arguments and environment variables. An *edit* is a change that an
//! operator has made to them, and that the running process does not have yet. An edit in the daemon's own
//! configuration needs no consent. An edit in a systemd unit or in PM2's configuration (the *ecosystem
//! file*) is *drift*, which a plan applies only with `--allow-drift`.
//!
//! To *stage* the settings is to check them and store them as `Staged`. The rehearsal then tries them, and
//! the restart applies them. Reading the settings can yield a `Note`, which becomes either a refusal of the
//! plan or a *finding*: a message for the operator.

use std::collections::BTreeMap;

use aegis_updates_host_managers::{Declared, Hidden};
use aegis_updates_host_os::Launch;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::fleet::intent::{Goal, Intent};

use super::StartSettings;
use super::messages::{Note, Refusal};
use super::next::{NextStart, Source};
use super::staged::Staged;
use crate::protection::state_file::StateGuard;

/// The facts about the plan and the database that determine how an edit is treated.
#[derive(Clone, Copy)]
struct Conditions {
    allows_drift: bool,
    skips_rehearsal: bool,
    /// The plan restarts the same binary, usually in order to apply an edit.
    is_restart_plan: bool,
    /// The database is Aegis, the only one whose flags the host understands.
    is_aegis: bool,
}

impl StartSettings {
    /// Checks and stores the settings with which `task` will start the database, and returns the findings.
    /// If the plan lacks `--allow-drift`, this refuses the drift that the daemon's periodic probe cannot
    /// see, such as an edit of the ecosystem file.
    ///
    /// The host calls this before the rehearsal (`is_rehearsal`), and again before it stops the database.
    /// For example, an operator edits the systemd unit between the two calls. The second call then checks
    /// and stores the new edit, and discards the rehearsal's result. Otherwise it changes nothing.
    pub(in crate::protection) async fn stage(
        &self,
        state: &mut StateGuard<'_>,
        task: &DataTask,
        intent: &Intent,
        is_rehearsal: bool,
    ) -> Result<Vec<String>, Refusal> {
        let previous = state.settings.clone();
        let of_this_plan = previous.as_ref().filter(|it| it.plan == intent.plan);
        // The call before the rehearsal always reads the settings again. Only the call before the stop
        // can reuse those that are staged.
        let rehearsed = if is_rehearsal { None } else { of_this_plan };
        let conditions = self.conditions(task, intent, of_this_plan);

        // `observe_process` records the settings of the running process. If the database has never run,
        // there are no settings with which to compare the next ones.
        state.observe_process().await?;
        let Some(running) = state.last_launch().cloned() else {
            return Ok(Vec::new());
        };
        // PM2 can be given exactly the rehearsed edit, even if the ecosystem file has changed again.
        if let Some(rehearsed) = rehearsed
            && self.pm2_can_apply(rehearsed, &running).await?
        {
            return Ok(Vec::new());
        }
        let (mut next, notes) = self.next_start(&running).await?;
        let is_edit_unchanged = rehearsed.is_some_and(|it| it.next.edit == next.edit);
        if is_edit_unchanged {
            return Ok(Vec::new());
        }

        let findings = self
            .check_next(conditions, &mut next, notes, running)
            .await?;
        let staged = Staged::new(
            intent.plan,
            conditions.allows_drift,
            next,
            previous.as_ref(),
        );
        if staged.next.is_drift() && !conditions.allows_drift {
            return Err(Refusal::Drift(staged.next.into()));
        }
        // An earlier rehearsal did not test these settings, so its result no longer applies.
        state.records.forget_rehearsal();
        state.settings = Some(staged);
        state.persist().await?;
        Ok(findings)
    }

    /// `staged` is what an earlier call has stored for the same plan.
    fn conditions(&self, task: &DataTask, intent: &Intent, staged: Option<&Staged>) -> Conditions {
        Conditions {
            allows_drift: match &intent.goal {
                // The plan's first intent, `Goal::Stage`, is the only one that carries this option.
                Goal::Stage { allow_drift, .. } => *allow_drift,
                _ => staged.is_some_and(|it| it.allows_drift),
            },
            skips_rehearsal: task.policy.skip_rehearsal,
            is_restart_plan: intent.restart,
            is_aegis: self.site.adapter.as_aegis().is_ok(),
        }
    }

    /// Refuses the `next` settings if the plan must not apply them, and otherwise returns the findings
    /// about them. If they cannot be rehearsed, it changes `next` so that the rehearsal uses the
    /// `running` settings.
    async fn check_next(
        &self,
        conditions: Conditions,
        next: &mut NextStart,
        notes: Vec<Note>,
        running: Launch,
    ) -> Result<Vec<String>, Refusal> {
        let has_edit = next.description.is_some();
        let mut findings = Vec::new();
        if has_edit {
            findings.push(next.to_string());
        }
        for note in notes {
            findings.extend(conditions.judge(note)?);
        }
        if conditions.must_keep_port_and_data_dir(next) {
            next.check(&running, conditions.is_aegis, &self.site.helper)
                .await?;
        }
        if !conditions.can_rehearse(next) {
            next.launch = running;
            if has_edit {
                findings.push(Note::Hidden(Hidden::UnknownFlags).to_string());
            }
        }
        Ok(findings)
    }

    /// Whether the rehearsed edit came from the ecosystem file, and PM2 still has the settings from before
    /// that edit. If so, the plan applies the edit as it was rehearsed, and ignores later changes to the
    /// file.
    ///
    /// Returns `false` if the plan has already restarted the database with the edit (`was_tried`). The plan
    /// is then retrying, and must read the file again, because the operator may have corrected it.
    async fn pm2_can_apply(&self, rehearsed: &Staged, running: &Launch) -> Result<bool, Refusal> {
        if rehearsed.was_tried || !rehearsed.is_ecosystem() {
            return Ok(false);
        }
        let Declared::Pm2(stored) = self.site.process.declared(running).await? else {
            return Ok(false);
        };
        // `undo` holds the values from before the edit. If applying them to PM2's stored settings changes
        // nothing, PM2 still has those values.
        Ok(stored.settings.with(&rehearsed.undo) == stored.settings)
    }

    /// Reads the settings of the next start, and compares them with the `running` ones. They come
    /// from the daemon's configuration if it supervises the database itself, and otherwise from
    /// systemd or PM2.
    pub(super) async fn next_start(
        &self,
        running: &Launch,
    ) -> Result<(NextStart, Vec<Note>), Refusal> {
        let Some(launch) = self.site.read_configured_launch().await else {
            return Ok(NextStart::declared(&*self.site.process, &self.site.helper, running).await?);
        };
        // Aegis's arguments can always be compared with the configured ones. Another database may
        // overwrite its command line while it runs, which would look like an edit. Its arguments are
        // therefore compared only if the supervisor reports a change.
        let status = self.site.process.manager_status().await;
        let reports_change = status.pending_changes.is_some() || status.drift.is_some();
        let must_compare = reports_change || self.site.adapter.as_aegis().is_ok();
        let next = if must_compare {
            NextStart::configured(running, launch)
        } else {
            NextStart::configured_without_edit(running, launch)
        };
        Ok((next, Vec::new()))
    }

    /// Returns the variables with which to test a newly fetched binary: those of the next start if
    /// they can be read, else those of the last start, else none. It also records the running
    /// process's settings.
    pub(crate) async fn discover_environment(&self) -> BTreeMap<String, String> {
        let Some(running) = self.observe_launch().await else {
            return BTreeMap::new();
        };
        match self.next_start(&running).await {
            Ok((next, _notes)) => next.launch.environment,
            Err(_) => running.environment,
        }
    }

    /// Returns the settings of the running process or, if none can be observed, those of the last start.
    async fn observe_launch(&self) -> Option<Launch> {
        let mut state = self.state_file.lock().await.ok()?;
        let _ = state.observe_process().await;
        state.last_launch().cloned()
    }
}

impl Conditions {
    /// Turns a note into a refusal or a finding. Returns `None` if it does not concern this plan.
    /// `Note::Hidden` gives a reason why the next settings cannot be determined.
    fn judge(self, note: Note) -> Result<Option<String>, Refusal> {
        match note {
            // A file that the systemd unit requires is missing, so systemd would refuse the start.
            Note::Hidden(why @ Hidden::MissingFile(_)) => Err(Refusal::CannotStart(why)),
            // The ecosystem file or its *baseline*, the stored earlier version, cannot be read, so its edits
            // are unknown. A plan with `--allow-drift` asks for those edits, so it is refused. Any other plan
            // continues with the settings that PM2 has stored.
            Note::NotEvaluated { .. } | Note::UnreadableBaseline(_) if self.allows_drift => {
                Err(Refusal::NotEvaluated(note))
            }
            // The rehearsal cannot use unknown settings. That is worth reporting only if Aegis is rehearsed.
            Note::Hidden(_) if !self.is_aegis || self.skips_rehearsal => Ok(None),
            // Some notes explain why no edit was found, for example because there is no ecosystem file.
            // They matter only in a restart plan, whose operator expects an edit to be applied.
            _ if note.concerns_only_restarts() && !self.is_restart_plan => Ok(None),
            _ => Ok(Some(note.for_finding())),
        }
    }

    /// Whether to refuse an edit of the port or the data directory, which would separate the database from
    /// its clients or its data.
    ///
    /// There is one exception. If the daemon itself supervises the database (`Source::Configuration`), only
    /// a plan can apply new settings. `--skip-rehearsal` then waives the check, because such a node could
    /// otherwise never change its port or its directory.
    fn must_keep_port_and_data_dir(self, next: &NextStart) -> bool {
        next.source != Source::Configuration || !self.skips_rehearsal
    }

    /// Whether the rehearsal may use the next settings. The host does not understand the flags of a
    /// database other than Aegis, and they could name a directory outside the rehearsal's sandbox. Such
    /// flags are therefore used only if they come from the daemon's own configuration.
    fn can_rehearse(self, next: &NextStart) -> bool {
        self.is_aegis || next.source == Source::Configuration
    }
}
