//! Keeps the evaluation of an ecosystem file with which later ones are compared.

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

pub(super) async fn find_edit(
    stored: &StoredApp,
    helper: &Helper,
) -> Result<(Source, Edit, Vec<Note>), Note> {
    let app = stored.app.clone();
    let Some(file) = stored.ecosystem.clone() else {
        return Err(Note::NoFile(Recreation::new(stored, None, None).into()));
    };
    let path = file.path.clone();
    let failed = |why| Note::NotEvaluated {
        path: path.clone(),
        why,
    };
    let job = Job::EvaluateEcosystem(app.clone(), path.clone(), stored.settings.variables.clone());
    let current: Result<Evaluation, EvaluationError> = helper.run(job).await.map_err(failed)?;
    let current = current.map_err(|why| failed(DataError::unavailable(why.to_string())))?;
    let recorded = file.clone().recorded_in(&helper.directory);
    let baseline = run_blocking(move || recorded.baseline()).await;
    let baseline = baseline.map_err(Note::UnreadableBaseline)?;
    let earlier = baseline.clone().unwrap_or_else(|| current.clone());
    let comparison = Comparison {
        earlier: &earlier,
        current: &current,
        stored: &stored.settings,
    };
    let env = comparison.certain_env(file.env.as_deref());
    let is_settled = |it: &FileEdit| it.edit.is_empty() && it.overridden.is_empty();
    let found = match (env, comparison.envs()) {
        (Some(env), _) => comparison.edit_in(env),
        (None, envs) if envs.iter().all(|env| is_settled(&comparison.edit_in(env))) => {
            FileEdit::default()
        }
        (None, _) => {
            let envs = Comparison {
                earlier: &current,
                ..comparison
            }
            .envs();
            return Err(Note::UncertainEnv(
                envs.into_iter().map(str::to_owned).collect(),
            ));
        }
    };
    // This is the first evaluation, or the operator has applied every edit by hand.
    if is_settled(&found) && baseline.as_ref() != Some(&current) {
        set_baseline(helper, &current).await.map_err(failed)?;
    }
    let by_hand = || Box::new(Recreation::new(stored, Some(&current), env));
    let notes = [
        (!found.overridden.is_empty()).then(|| Note::NotApplied(found.overridden, by_hand())),
        (!found.differing.is_empty()).then(|| Note::Differs(found.differing, by_hand())),
    ];
    let source = Source::Ecosystem {
        app,
        path,
        earlier: earlier.into(),
        current: current.into(),
    };
    Ok((source, found.edit, notes.into_iter().flatten().collect()))
}

pub(super) async fn set_baseline(
    helper: &Helper,
    evaluation: &Evaluation,
) -> Result<(), DataError> {
    let (path, evaluation) = (helper.directory.join(BASELINE_FILE), evaluation.clone());
    Ok(run_blocking(move || json_file::write(&path, &evaluation)).await?)
}

impl StartSettings {
    /// Records the first evaluation if there is none, so that the operator's next edit is found.
    /// Returns `None` if the database or its manager is not running yet.
    pub(crate) async fn record_first_evaluation(&self) -> Option<()> {
        if self.site.helper.directory.join(BASELINE_FILE).exists() {
            return Some(());
        }
        let pid = self.site.process.find_process().await.ok()??.pid;
        let running = run_blocking(move || Launch::from_pid(pid)).await?;
        if let Declared::Pm2(stored) = self.site.process.declared(&running).await.ok()?
            && stored
                .ecosystem
                .as_ref()
                .is_some_and(|it| !it.adopted.exists())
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
