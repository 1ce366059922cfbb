//! Runs the *decision*, which determines whether a binary may start on a node's data, and gathers from the
//! host each fact that the decision asks for.
//!
//! The decision is a pure function. If it needs an expensive fact, it returns `Stop::Ask` with a
//! `Question`. `answer` then gathers that fact, adds it to `Facts::answers`, and runs the decision again.
//! The most expensive fact is a *trial*: a run of database binaries on a scratch copy of the data.

use aegis_updates_model::data::{
    Conversion, Converted, CopyId, DataError, DataTask, Objection, Start, Trial, TrialOutcome,
};

use super::host::{DataHost, Sampling};
use crate::data::evidence::{Answers, Facts, Question, Stop};

/// How many times `run_trial` runs a trial at most.
const TRIAL_ATTEMPTS: usize = 3;

/// Answers the decision's questions until it allows or refuses the start. Also returns the facts
/// with those answers.
///
/// If a trial, a count or a conversion (see `convert`) fails, the error is stored as the answer, because
/// only the decision knows whether it prevents the start. If listing or comparing files fails, this
/// function returns the error, and the start is refused.
pub(super) async fn answer(
    host: &mut impl DataHost,
    mut facts: Facts,
    decide: impl Fn(&Facts) -> Result<Start, Stop>,
) -> Result<(Start, Facts), Objection> {
    loop {
        match decide(&facts) {
            Ok(start) => return Ok((start, facts)),
            Err(Stop::Objection(objection)) => return Err(objection),
            Err(Stop::Ask(Question::Trial(trial))) => {
                let outcome = run_trial(host, &facts.task, &trial).await;
                facts.answers.trials.insert(trial, outcome);
            }
            Err(Stop::Ask(Question::Changes(copy))) => {
                let models = host.changed_models(&copy).await?;
                facts.answers.changes.insert(copy, models);
            }
            Err(Stop::Ask(Question::OtherFiles(files))) => {
                let listing = host.other_files(&files).await?;
                facts.answers.other_files.insert(files, listing);
            }
            Err(Stop::Ask(Question::Convert(model))) => {
                let converted = convert(host, &facts, &model).await;
                facts.answers.conversions.insert(model, converted);
            }
            Err(Stop::Ask(Question::AfterSave)) => {
                // The decision wants a count after the database's next periodic save. That save changes
                // the files, so every other answer is discarded.
                let mut after_save = std::mem::take(&mut facts.answers.after_save);
                after_save.push(host.count(Sampling::AfterSave).await);
                facts.answers = Answers {
                    after_save,
                    ..Answers::default()
                };
            }
            Err(Stop::Ask(Question::Recount)) => {
                facts.answers.recount = Some(host.count(Sampling::Once).await);
            }
        }
    }
}

/// Runs a trial, and repeats it if it is inconclusive: it failed, got no response, or is *torn*, which
/// means that the running database changed files while they were copied. The result of the last attempt
/// is returned even if it is inconclusive.
pub(super) async fn run_trial(
    host: &mut impl DataHost,
    task: &DataTask,
    trial: &Trial,
) -> Result<TrialOutcome, DataError> {
    for _ in 1..TRIAL_ATTEMPTS {
        match host.trial(task, trial).await {
            Ok(outcome) if !outcome.torn.is_empty() => {}
            Err(DataError::Failed { .. } | DataError::NoResponse { .. }) => {}
            outcome => return outcome,
        }
    }
    host.trial(task, trial).await
}

/// Converts a model (a kind of data) for an older binary that cannot read its current files. It exports the
/// model in a form that every version of the database reads, and saves the export as a new copy under the
/// first free number.
///
/// The export comes from the running database, if the host was able to count that database's records.
/// Otherwise it comes from a trial of the binary that wrote the files (`facts.writer`).
async fn convert(
    host: &mut impl DataHost,
    facts: &Facts,
    model: &str,
) -> Result<Converted, DataError> {
    let copies = host.copies().await?;
    let mut number = 1;
    while copies.iter().any(|it| it.id == CopyId::converted(number)) {
        number += 1;
    }
    let conversion = Conversion {
        model: model.to_owned(),
        copy: CopyId::converted(number),
    };
    let trial = Trial::new(&facts.files(), &[facts.writer]);
    let source = facts.counted().is_none().then_some(&trial);
    let reading = host.convert(&facts.task, &conversion, source).await?;
    let copy = conversion.copy;
    Ok(Converted { copy, reading })
}
