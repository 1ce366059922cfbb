//! Finds the edits that an operator has made to PM2's *ecosystem file*, the script that declares
//! the database's arguments and variables.
//!
//! PM2 reads the file when the operator starts the database (an *app*, in PM2's terms), and stores the
//! resulting settings. It does not notice later changes to the file.
//!
//! The root helper runs the script, and the settings that result are an *evaluation*. An *edit* is the
//! difference between the current evaluation and an earlier, saved one: the *baseline*. An edit is
//! *pending* until PM2's stored settings include it.
//!
//! Without a baseline, the host could only compare the evaluation with PM2's settings, and would find false
//! edits. The script can read environment variables, which may have had other values in the operator's
//! shell when PM2 ran it.
//!
//! The file may have several `env_NAME` sections, of which `pm2 start --env NAME` selects one. PM2 does not
//! record which. Unless the daemon's configuration names the section, the host infers it from PM2's stored
//! variables.

use std::path::Path;

use aegis_updates_host_managers::Declared;
use aegis_updates_host_managers::pm2::{
    BASELINE_FILE, Comparison, Evaluation, EvaluationError, Recreation, StoredApp,
};
use aegis_updates_host_os::{Launch, json_file, run_blocking};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::settings::{Edit, FileEdit};

use super::StartSettings;
use super::messages::Note;
use super::next::Source;
use crate::helper::Job;
use crate::protection::launcher::Helper;

/// Compares the app's ecosystem file with its baseline. `stored` is what PM2 has stored for the app.
///
/// Returns a `Source` that holds the baseline and the current evaluation, the edit that a plan can apply,
/// and notes for the operator about the differences that no plan applies. An error is a note that explains
/// why no edit can be applied at all.
///
/// If no edit is pending, the current evaluation becomes the baseline.
pub(super) async fn find_edit(
    stored: &StoredApp,
    helper: &Helper,
) -> Result<(Source, Edit, Vec<Note>), Note> {
    let Some(file) = &stored.ecosystem else {
        return Err(Note::NoFile(Recreation::new(stored, None, None).into()));
    };
    let not_evaluated = |why| Note::NotEvaluated {
        path: file.path.clone(),
        why,
    };
    let current = evaluate(stored, &file.path, helper)
        .await
        .map_err(not_evaluated)?;
    // The daemon saves its baseline in `helper.directory`. Until it has saved one, `baseline` returns the
    // one that the `adopt` command saved, if any.
    let recorded = file.clone().recorded_in(&helper.directory);
    let baseline = run_blocking(move || recorded.baseline())
        .await
        .map_err(Note::UnreadableBaseline)?;
    // Without a baseline, the file counts as unedited.
    let earlier = baseline.clone().unwrap_or_else(|| current.clone());
    let comparison = Comparison {
        earlier: &earlier,
        current: &current,
        stored: &stored.settings,
    };
    // The `env_NAME` section that PM2 uses, or `None` if it is not configured and cannot be inferred.
    let env = comparison.certain_env(file.env.as_deref());
    let found = match env {
        Some(env) => comparison.edit_in(env),
        None => {
            require_no_edit_in_any_env(&comparison)?;
            FileEdit::default()
        }
    };
    // Save a new baseline if nothing is pending and the old one is missing or outdated. Either this is the
    // first evaluation, or the operator has applied every edit to PM2 by hand.
    if has_no_pending_edit(&found) && baseline.as_ref() != Some(&current) {
        set_baseline(helper, &current)
            .await
            .map_err(not_evaluated)?;
    }

    // `Recreation` describes how an operator recreates the app in PM2, to apply the whole file by hand.
    let manual_steps = || Box::new(Recreation::new(stored, Some(&current), env));
    let notes = unapplied_differences(&found, manual_steps);
    let source = Source::Ecosystem {
        app: stored.app.clone(),
        path: file.path.clone(),
        earlier: earlier.into(),
        current: current.into(),
    };
    Ok((source, found.edit, notes))
}

/// Returns the notes about the differences between the file and PM2 that no plan applies.
fn unapplied_differences(
    found: &FileEdit,
    manual_steps: impl Fn() -> Box<Recreation>,
) -> Vec<Note> {
    let mut notes = Vec::new();
    // The `overridden` keys were edited, but their values may depend on the operator's shell: for example,
    // PM2's value is not the one in the baseline. The host cannot see that shell, so its evaluation of the
    // new values could be wrong, and no plan applies them.
    if !found.overridden.is_empty() {
        notes.push(Note::NotApplied(found.overridden.clone(), manual_steps()));
    }
    // The `differing` keys were not edited, but have another value in PM2 than in the file.
    if !found.differing.is_empty() {
        notes.push(Note::Differs(found.differing.clone(), manual_steps()));
    }
    notes
}

/// Has the root helper run the ecosystem file at `path`.
async fn evaluate(
    stored: &StoredApp,
    path: &Path,
    helper: &Helper,
) -> Result<Evaluation, DataError> {
    let variables = stored.settings.variables.clone();
    let job = Job::EvaluateEcosystem(stored.app.clone(), path.to_owned(), variables);
    let evaluated: Result<Evaluation, EvaluationError> = helper.run(job).await?;
    evaluated.map_err(|why| DataError::unavailable(why.to_string()))
}

/// Fails if any `env_NAME` section has a pending edit. Called if the host does not know which section PM2
/// uses. A guess could apply the wrong section's settings, so the error asks the operator to name the
/// section in the daemon's configuration.
fn require_no_edit_in_any_env(comparison: &Comparison) -> Result<(), Note> {
    let is_unedited = |env| has_no_pending_edit(&comparison.edit_in(env));
    if comparison.envs().into_iter().all(is_unedited) {
        return Ok(());
    }
    // The operator is offered only the sections that the file still has.
    let current_only = Comparison {
        earlier: comparison.current,
        ..*comparison
    };
    let choices = current_only.envs().into_iter().map(str::to_owned);
    Err(Note::UncertainEnv(choices.collect()))
}

/// Whether the file has no pending edit: neither one that a plan can apply (`edit`), nor one that the
/// operator must apply by hand (`overridden`).
fn has_no_pending_edit(found: &FileEdit) -> bool {
    found.edit.is_empty() && found.overridden.is_empty()
}

/// Stores `evaluation` as the baseline.
pub(super) async fn set_baseline(
    helper: &Helper,
    evaluation: &Evaluation,
) -> Result<(), DataError> {
    let path = helper.directory.join(BASELINE_FILE);
    let evaluation = evaluation.clone();
    Ok(run_blocking(move || json_file::write(&path, &evaluation)).await?)
}

impl StartSettings {
    /// Records a baseline if there is none, so that the operator's next edit is found. Runs when
    /// the daemon starts.
    ///
    /// Returns `None` if the caller should try again, because the database or its process manager
    /// is not running yet.
    pub(crate) async fn record_first_evaluation(&self) -> Option<()> {
        if self.site.helper.directory.join(BASELINE_FILE).exists() {
            return Some(());
        }
        let pid = self.site.process.find_process().await.ok()??.pid;
        let running = run_blocking(move || Launch::from_pid(pid)).await?;
        // The `adopt` command normally saves the first baseline, at the path `file.adopted`. If it has not,
        // call `find_edit`, which saves a baseline as a side effect.
        if let Declared::Pm2(stored) = self.site.process.declared(&running).await.ok()?
            && let Some(file) = &stored.ecosystem
            && !file.adopted.exists()
            && let Err(note) = find_edit(&stored, &self.site.helper).await
        {
            tracing::warn!("{note}");
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_managers::pm2::EcosystemFile;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn damaged_baseline_is_an_error_until_it_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let config = directory.path().join("db.toml");
        let file =
            EcosystemFile::new("/apps.js".into(), None, &config).recorded_in(directory.path());
        let (own, adopted) = (directory.path().join(BASELINE_FILE), file.adopted.clone());
        let read = || file.baseline().map_err(|error| error.path);
        let intact = from_value::<Evaluation>(json!({"settings": {"arguments": [], "variables": {}}, "other": {}, "profiles": {}, "computed": []})).unwrap();
        assert!(read() == Ok(None));
        for (damaged, other) in [(&own, &adopted), (&adopted, &own)] {
            std::fs::write(damaged, "{").unwrap();
            assert!(read() == Err(damaged.clone()));
            // The daemon's own baseline takes precedence, whether or not it is intact.
            json_file::write(other, &intact).unwrap();
            assert_eq!(read().is_err(), damaged == &own);
            std::fs::remove_file(damaged).unwrap();
            assert!(read() == Ok(Some(intact.clone())));
            std::fs::remove_file(other).unwrap();
        }
    }
}
