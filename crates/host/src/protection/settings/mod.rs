//! Tries and applies the database's changed settings (R16). See `docs/reference/settings.md`.
//!
//! `next` finds the settings of the next start, and `ecosystem` the edits of PM2's file. This file
//! stages them for a plan, `trials` rehearses them, and `restart` applies or restores them.

mod ecosystem;
mod messages;
mod next;
mod restart;
mod trials;

use std::collections::BTreeMap;

use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::data::host::DataHost as _;
use aegis_updates_core::fleet::intent::{Goal, Intent};
use aegis_updates_core::host_machine::DataTask;
use aegis_updates_core::settings::{Edit, EditPhase};
use serde::{Deserialize, Serialize};

use self::messages::{Note, Refusal};
pub(crate) use self::next::{NextStart, Source};
use super::Protector;
use super::session::Session;
use crate::process::launch::Launch;
use crate::process::{Declared, Hidden};
use crate::storage::files::run_blocking;

/// The settings with which the newest plan starts the database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Staged {
    plan: PlanId,
    allows_drift: bool,
    /// The plan has restarted the database, so a further attempt is a retry.
    was_tried: bool,
    next: NextStart,
    phase: EditPhase,
    /// Restores the settings with which the database last served.
    undo: Edit,
}

impl Protector {
    async fn next_start(&self, running: &Launch) -> Result<(NextStart, Vec<Note>), Refusal> {
        let read = self.configured_launch.clone();
        let Some(launch) = run_blocking(move || read()).await else {
            return Ok(NextStart::declared(&*self.process, &self.helper, running).await?);
        };
        // A database other than Aegis may overwrite its arguments, so only the supervisor can tell.
        let status = self.process.manager_status().await;
        let is_changed =
            status.pending_changes.or(status.drift).is_some() || self.adapter.as_aegis().is_ok();
        let next = NextStart::configured(running, launch, is_changed);
        Ok((next, Vec::new()))
    }

    /// Returns the environment of the next start, or else the best known one.
    pub async fn next_environment(&self) -> BTreeMap<String, String> {
        let running = async {
            let mut session = Session::open(self).await.ok()?;
            let _ = session.process().await;
            session.state.last_launch().cloned()
        };
        let Some(running) = running.await else {
            return BTreeMap::new();
        };
        let next = self.next_start(&running).await;
        next.map_or(running.environment, |(next, _)| next.launch.environment)
    }
}

impl Session<'_> {
    /// Checks and records the settings of the task's start, and returns the notes for the operator.
    /// Runs at staging and again before the stop, because a unit can change in between.
    pub(super) async fn stage_settings(
        &mut self,
        task: &DataTask,
        intent: &Intent,
    ) -> Result<Vec<String>, Refusal> {
        let earlier = self.state.settings.clone();
        let staged = earlier.as_ref().filter(|it| it.plan == intent.plan);
        let allows_drift = match &intent.goal {
            Goal::Stage { allow_drift, .. } => *allow_drift,
            _ => staged.is_some_and(|it| it.allows_drift),
        };
        self.process().await?;
        let Some(running) = self.state.last_launch().cloned() else {
            return Ok(Vec::new());
        };
        // PM2 gets exactly the edit that was rehearsed, even if the file has changed again.
        if let Some(staged) =
            staged.filter(|it| !self.is_rehearsal && !it.was_tried && it.is_ecosystem())
            && let Declared::Pm2(stored) = self.protector.process.declared(&running).await?
            && stored.settings.with(&staged.undo) == stored.settings
        {
            return Ok(Vec::new());
        }
        let (mut next, notes) = self.protector.next_start(&running).await?;
        if !self.is_rehearsal && staged.is_some_and(|it| it.next.edit == next.edit) {
            return Ok(Vec::new());
        }
        let is_aegis = self.protector.adapter.as_aegis().is_ok();
        let mut texts = Vec::from_iter(next.description.is_some().then(|| next.to_string()));
        for note in notes {
            match note {
                Note::Hidden(why @ Hidden::MissingFile(_)) => {
                    return Err(Refusal::CannotStart(why));
                }
                // Only a plan that asks for the edits is refused. Any other keeps PM2's settings.
                Note::NotEvaluated { .. } | Note::UnreadableBaseline(_) if allows_drift => {
                    return Err(Refusal::NotEvaluated(note));
                }
                Note::Hidden(_) if !is_aegis || task.policy.skip_rehearsal => {}
                _ if note.concerns_only_restarts() && !intent.restart => {}
                _ => texts.push(note.for_finding()),
            }
        }
        // Only a plan can give the built-in supervisor new settings, so it must be able to move a node.
        if next.source != Source::Configuration || !task.policy.skip_rehearsal {
            next.check(&running, is_aegis, &self.protector.helper)
                .await?;
        }
        if !is_aegis && next.source != Source::Configuration {
            next.launch = running;
            if next.description.is_some() {
                texts.push(Note::Hidden(Hidden::UnknownFlags).to_string());
            }
        }
        let staged = Staged::new(intent.plan, allows_drift, next, earlier.as_ref());
        if staged.next.is_drift() && !allows_drift {
            return Err(Refusal::Drift(staged.next.into()));
        }
        // An earlier rehearsal says nothing about these settings.
        self.state.records.forget_rehearsal();
        self.state.settings = Some(staged);
        self.persist().await?;
        Ok(texts)
    }
}

impl Staged {
    fn new(plan: PlanId, allows_drift: bool, next: NextStart, earlier: Option<&Self>) -> Self {
        let undo = Edit::between(&next.before.with(&next.edit), &next.before);
        let mut staged = Self {
            plan,
            allows_drift,
            was_tried: false,
            next,
            phase: EditPhase::Staged,
            undo,
        };
        // The node has not served since an earlier attempt, so a rollback undoes that one's edit too.
        if let Some(earlier) = earlier.filter(|it| matches!(it.phase, EditPhase::Applied { .. })) {
            staged.phase = earlier.phase.clone();
            staged.undo = staged.undo.followed_by(earlier.undo.clone());
            if let Source::Ecosystem { earlier: own, .. } = &mut staged.next.source
                && let Source::Ecosystem { earlier: first, .. } = &earlier.next.source
            {
                own.clone_from(first);
                if staged.next.description.is_none() {
                    staged.next.description = earlier.next.description.clone();
                }
            }
        }
        staged
    }

    fn has_change(&self) -> bool {
        self.next.description.is_some()
            || matches!(&self.next.source, Source::Ecosystem { earlier, current, .. } if earlier != current)
    }

    const fn is_ecosystem(&self) -> bool {
        matches!(self.next.source, Source::Ecosystem { .. })
    }
}
