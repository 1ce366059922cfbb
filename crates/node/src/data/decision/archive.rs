//! Decides what `node restore` replaces. It restores every file from the copy into which its archive was
//! unpacked, so it needs consent for each model in which the node has records.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Objection, Read, Reading, Restore, Start, does_not_start,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::proposal::{Proposal, keep_files};
use crate::data::evidence::{Facts, Live, Question, Stop, filled_entries};

/// Proposes the restore from `copy`, or refuses one that cannot work.
pub(super) fn propose(facts: &Facts, copy: &CopyId) -> Result<Proposal, Stop> {
    if !facts.copies.iter().any(|known| known.id == *copy) {
        return Err(Objection::NoSuchCopy(copy.clone()).into());
    }
    let replaced = replaced_models(facts, copy)?;
    let losses = Loss::of_each(&replaced, &Amount::Replaced);
    // The start will be refused, so it needs no trial.
    if !replaced.iter().all(|model| facts.consent_covers(model)) {
        return Ok(keep_files(losses));
    }
    let expected = ask_to_read(facts, &Files::Copy(copy.clone()))?.map_err(does_not_start)?;
    if expected.run.as_ref().is_some_and(|it| it.refuses_login) {
        return Err(Objection::ArchiveRefusesLogin.into());
    }
    let mut models = facts.layout.restorable.clone();
    models.insert(OTHER_FILES.to_owned());
    let start = Start {
        restores: vec![Restore::of_models(copy, models, Some(expected.clone()))],
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Asks for a trial, which this restore cannot skip.
fn ask_to_read<'a>(facts: &'a Facts, files: &Files) -> Result<Read<'a>, Stop> {
    match facts.ask_what_target_reads(files) {
        Err(Stop::Objection(Objection::NotRehearsed(why))) => Err(Objection::Failed(why).into()),
        answer => answer,
    }
}

/// Returns the losses in the models that have no files. The archive's secrets overwrite those with the
/// same names, so the export of the live secrets does not preserve them.
///
/// A database that cannot be counted may have secrets in its memory, its files or an export. Once the
/// restart has stopped it, the count from before that stop applies.
pub(super) fn replaced_secrets(facts: &Facts) -> Vec<Loss> {
    let before_stop = facts.earlier.as_ref().filter(|_| !facts.is_rehearsal());
    let live = facts.counted().or(before_stop);
    let mut models = facts.layout.in_memory.clone();
    models.retain(|model| live.is_none_or(|it| it.has_records(model)));
    Loss::of_each(&models, &Amount::Replaced)
}

/// Returns the stored models that may have records now. Without a count, those are all whose files differ
/// from the archive's, except the ones that a trial shows to be empty.
fn replaced_models(facts: &Facts, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
    let mut models = match facts.counted() {
        Some(live) => filled_models(live),
        None => facts.ask_what_changed_since(copy)?,
    };
    models.retain(|model| facts.layout.restorable.contains(model));
    if facts.live == Live::Stopped
        && !models.iter().all(|model| facts.consent_covers(model))
        && let Ok(stored) = ask_to_read(facts, &facts.files())?
    {
        models = &models & &filled_models(stored);
    }
    let files = facts.files();
    let Some(listing) = facts.answers.other_files.get(&files) else {
        return Err(Stop::Ask(Question::OtherFiles(files)));
    };
    if !filled_entries(listing).is_empty() {
        models.insert(OTHER_FILES.to_owned());
    }
    Ok(models)
}

/// Returns the models in which a database may have records.
pub fn filled_models(live: &Reading) -> BTreeSet<String> {
    let may_have_records = |model: &&String| {
        // An approximate count covers only the recent records of each item.
        let has_old_records =
            live.is_approximate(model) && live.items(model).is_some_and(|it| !it.is_empty());
        has_old_records || live.total_with_expiring(model) > Some(0)
    };
    let filled = live.models.keys().filter(may_have_records).cloned();
    // A damaged file may hold records that an operator can recover.
    let damaged = live
        .unread_files
        .iter()
        .filter(|(_, files)| !files.is_empty());
    let damaged = damaged.map(|(model, _)| model.clone());
    filled.chain(damaged).chain(live.uncounted()).collect()
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::data::reading::{TrialRun, reading};
    use aegis_updates_model::data::{CopyInfo, CopyKind, OtherFiles, Storage, TrialOutcome};

    use super::*;
    use crate::data::decision::decide;
    use crate::data::evidence::facts::tests::stopped_node;

    /// Decides the restore of an archive from which the binary reads `in_archive`.
    fn restore(live: &str, accepted: &str, in_archive: Reading) -> Result<Start, Objection> {
        let names = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let id = CopyId::of_archive(1, Digest::of(b"node"));
        let mut facts = stopped_node(Digest::of(b"binary"));
        facts.layout.storage = Storage::Directory;
        facts.layout.restorable = names("keys sql");
        facts.layout.in_memory = names("vault");
        facts.live = Live::Counted(reading(live));
        facts.left_by_export = Some(Vec::new());
        facts.task.is_rollback = false;
        facts.task.policy.recovery = false;
        facts.task.policy.accept_loss = names(accepted);
        facts.task.policy.restore_copy = Some(id.clone());
        facts.copies = vec![CopyInfo {
            id,
            kind: CopyKind::Archive,
            binary: None,
            created_unix_ms: 0,
            bytes: 0,
        }];
        facts
            .answers
            .other_files
            .insert(Files::Live, OtherFiles::new());
        loop {
            match decide(&facts) {
                Ok(start) => return Ok(start),
                Err(Stop::Objection(objection)) => return Err(objection),
                Err(Stop::Ask(Question::Trial(trial))) => {
                    let outcome = TrialOutcome {
                        steps: vec![Ok(in_archive.clone())],
                        ..TrialOutcome::default()
                    };
                    facts.answers.trials.insert(trial, Ok(outcome));
                }
                Err(other) => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn restore_replaces_every_model_and_needs_consent_only_for_those_with_records() {
        let start = restore("keys=0 vault=0", "", reading("keys=7")).unwrap();
        let models = Vec::from_iter(start.restores[0].models.iter().flatten());
        assert_eq!(models, ["keys", OTHER_FILES, "sql"]);
        assert_eq!(start.restores[0].expected, Some(reading("keys=7")));

        let live = "keys=1 sql/a=0 vault=2";
        for accepted in ["", "keys", "vault"] {
            let refusal = restore(live, accepted, reading("keys=7")).unwrap_err();
            assert!(
                refusal.to_string().ends_with("--accept-loss keys,vault"),
                "{refusal}"
            );
        }
        assert!(restore(live, "keys vault", reading("keys=7")).is_ok());
    }

    #[test]
    fn archive_whose_users_refuse_the_login_is_refused() {
        let mut in_archive = reading("users=1");
        in_archive.run = Some(Box::new(TrialRun {
            version: None,
            restart_ms: 0,
            refuses_login: true,
        }));
        assert_eq!(
            restore("keys=0", "", in_archive),
            Err(Objection::ArchiveRefusesLogin)
        );
    }
}
