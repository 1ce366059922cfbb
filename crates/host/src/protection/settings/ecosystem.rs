//! Finds the operator's edits of an ecosystem file.
//!
//! An edit is a difference between two of the daemon's own evaluations. A difference from PM2's entry
//! is not one, because the operator's shell may have given the file other values.

use std::path::Path;

use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_core::settings::{Edit, FileEdit, Settings};

use super::messages::{ByHand, Note};
use super::next::Source;
use crate::helper::Job;
use crate::process::pm2::StoredApp;
use crate::process::pm2::ecosystem::{Evaluation, EvaluationError};
use crate::protection::launcher::Helper;
use crate::storage::files::{self, run_blocking};
use crate::storage::json_file;

/// In the helper's directory, the evaluation with which later ones are compared.
const BASELINE_FILE: &str = "ecosystem.json";

pub(super) async fn find_edit(
    stored: &StoredApp,
    helper: &Helper,
) -> Result<(Source, Edit, Vec<Note>), Note> {
    let app = stored.app.clone();
    let Some(file) = stored.ecosystem.clone() else {
        return Err(Note::NoFile(ByHand { app, path: None }));
    };
    let path = file.path;
    let failed = |why| Note::NotEvaluated {
        path: path.clone(),
        why,
    };
    let job = Job::EvaluateEcosystem(app.clone(), path.clone());
    let current: Result<Evaluation, EvaluationError> = helper.run(job).await.map_err(failed)?;
    let current = current.map_err(|why| failed(Unknown::unavailable(why.to_string())))?;
    let own = helper.directory.join(BASELINE_FILE);
    let baseline = run_blocking(move || read_baseline(&own, &file.adopted)).await;
    let baseline = baseline.map_err(Note::UnreadableBaseline)?;
    let earlier = baseline.clone().unwrap_or_else(|| current.clone());
    let found = compare(&earlier, &current, &stored.settings);
    // This is the first evaluation, or the operator has applied every edit by hand.
    if found.edit.is_empty() && found.overridden.is_empty() && baseline.as_ref() != Some(&current) {
        set_baseline(helper, &current).await.map_err(failed)?;
    }
    let by_hand = || ByHand {
        app: app.clone(),
        path: Some(path.clone()),
    };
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

/// Returns the daemon's own baseline, or the one from `adopt` if the daemon has recorded none.
///
/// An unreadable baseline is an error. Comparing with an older one, or with none, would miss edits
/// and then record the edited file as the baseline.
fn read_baseline(own: &Path, adopted: &Path) -> Result<Option<Evaluation>, files::Error> {
    match json_file::read(own)? {
        Some(baseline) => Ok(Some(baseline)),
        None => json_file::read(adopted),
    }
}

pub(super) async fn set_baseline(helper: &Helper, evaluation: &Evaluation) -> Result<(), Unknown> {
    let (path, evaluation) = (helper.directory.join(BASELINE_FILE), evaluation.clone());
    Ok(run_blocking(move || json_file::write(&path, &evaluation)).await?)
}

/// Returns the edit. `overridden` gets every edited key that a plan cannot apply.
fn compare(earlier: &Evaluation, current: &Evaluation, stored: &Settings) -> FileEdit {
    let profile = active_profile(earlier, stored);
    let [before, after] = [earlier, current].map(|it| {
        let mut settings = it.settings.clone();
        if let Some(variables) = profile.and_then(|name| it.profiles.get(name)) {
            settings.variables.extend(variables.clone());
        }
        settings
    });
    let mut found = FileEdit::find(&before, &after, stored);
    // A computed value is trusted only if the same computation has matched PM2's value before.
    let is_proven = |key: &String| {
        let [then, now, kept] = [&before, &after, stored].map(|it| it.variables.get(key));
        earlier.computed.contains(key) && (then == kept || then == now)
    };
    for key in current.computed.iter().filter(|key| !is_proven(key)) {
        found.edit.variables.remove(key);
        found.edit.arguments.take_if(|_| key == "args");
        found.overridden.insert(key.clone());
    }
    found
        .differing
        .retain(|key| !current.computed.contains(key));
    for key in earlier.other.keys().chain(current.other.keys()) {
        if Some(key) != profile && earlier.other.get(key) != current.other.get(key) {
            found.overridden.insert(key.clone());
        }
    }
    found
}

/// PM2 does not record `--env`, so this returns the only `env_NAME` whose own values PM2 has.
fn active_profile<'a>(file: &'a Evaluation, stored: &Settings) -> Option<&'a String> {
    let mut matching = file.profiles.iter().filter(|(_, variables)| {
        let is_in = |settings: &Settings| {
            variables.iter().all(|(name, value)| {
                file.computed.contains(name) || settings.variables.get(name) == Some(value)
            })
        };
        is_in(stored) && !is_in(&file.settings)
    });
    let (name, _) = matching.next()?;
    matching.next().is_none().then_some(name)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn file(env: Value, production: Value, computed: &[&str]) -> Evaluation {
        from_value(json!({
            "settings": {"arguments": [], "variables": env},
            "other": {"env_production": production.to_string()},
            "profiles": {"env_production": production},
            "computed": computed,
        }))
        .unwrap()
    }

    #[test]
    fn damaged_baseline_is_an_error_until_it_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let [own, adopted] = ["own", "adopted"].map(|name| directory.path().join(name));
        let read = || read_baseline(&own, &adopted).map_err(|error| error.path);
        let intact = file(json!({"A": "1"}), json!({}), &[]);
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

    #[test]
    fn edit_of_a_profile_applies_only_if_pm2_uses_it() {
        let earlier = file(json!({"A": "test"}), json!({"A": "live"}), &[]);
        let current = file(json!({"A": "test"}), json!({"A": "live", "B": "1"}), &[]);
        let live = file(json!({"A": "live"}), json!({}), &[]).settings;
        let found = compare(&earlier, &current, &live);
        assert_eq!(
            json!([found.edit.variables, found.overridden]),
            json!([{"B": "1"}, []])
        );
        let found = compare(&earlier, &current, &earlier.settings);
        assert_eq!(
            json!([found.edit.variables, found.overridden]),
            json!([{}, ["env_production"]])
        );
    }

    #[test]
    fn variable_that_moves_to_the_shell_is_not_removed() {
        let earlier = file(json!({"PASSPHRASE": "x"}), json!({}), &[]);
        let found = compare(
            &earlier,
            &file(json!({}), json!({}), &["PASSPHRASE"]),
            &earlier.settings,
        );
        assert!(found.edit.is_empty() && found.overridden.contains("PASSPHRASE"));
    }
}
