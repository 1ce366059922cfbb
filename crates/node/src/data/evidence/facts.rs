//! The input of the decision about a node's data. Nothing here decides or changes anything.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Converted, CopyId, CopyInfo, CopyKind, DataError, DataTask, Files, History, Layout, Loss,
    OtherFiles, Reading, Trial, TrialOutcome, newest,
};

use super::situation::Situation;

/// Everything that is known before a binary starts.
#[derive(Debug, Clone)]
pub(crate) struct Facts {
    pub task: DataTask,
    pub layout: Layout,
    pub situation: Situation,
    pub stage: Stage,
    /// The binary that wrote the situation's files.
    pub writer: Digest,
    pub live: Live,
    /// The newest reading of verified data. Clients may have changed anything since.
    pub earlier: Option<Reading>,
    /// What the process holds in memory and the host cannot export. `None` if it exports nothing.
    pub left_by_export: Option<Vec<Loss>>,
    /// A load balancer moves the node's clients away from their data during its drain.
    pub moves_clients: bool,
    pub copies: Vec<CopyInfo>,
    /// What earlier trials and starts showed about the files that no model explains.
    pub file_history: History,
    pub answers: Answers,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The node serves, so clients keep changing the files.
    Rehearsal,
    /// The node is out of rotation. The fields are `None` unless this target was rehearsed.
    Drained {
        /// The models in memory that the target kept.
        survivors: Option<BTreeSet<String>>,
        /// What the target of a rollback read, without the models that it could not.
        readable: Option<Box<Reading>>,
    },
}

/// What the process that wrote the files holds now. A failed count is never an empty reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Live {
    Counted(Reading),
    /// `in_use` lists the models in memory that the files show to be in use.
    Uncounted {
        why: DataError,
        in_use: BTreeSet<String>,
    },
    Stopped,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Answers {
    pub trials: BTreeMap<Trial, Result<TrialOutcome, DataError>>,
    pub changes: BTreeMap<CopyId, BTreeSet<String>>,
    pub other_files: BTreeMap<Files, OtherFiles>,
    pub conversions: BTreeMap<String, Result<Converted, DataError>>,
    pub recount: Option<Result<Reading, DataError>>,
    /// One reading for each save that was awaited.
    pub after_save: Vec<Result<Reading, DataError>>,
}

impl Live {
    /// Returns why the running process could not be counted.
    pub(crate) const fn failure(&self) -> Option<&DataError> {
        match self {
            Self::Uncounted { why, .. } => Some(why),
            Self::Counted(_) | Self::Stopped => None,
        }
    }
}

impl Facts {
    /// Returns the files that hold every acknowledged write.
    pub(crate) fn files(&self) -> Files {
        match &self.situation {
            Situation::Fenced { copy, .. } => Files::Copy(copy.clone()),
            Situation::Verified | Situation::Exposed { .. } => Files::Live,
        }
    }

    /// Whether the operator has accepted a loss in this model, by its name or through `other-files`.
    /// `DataPolicy::accepts` tests only the name, because it does not know the host's layout.
    pub(crate) fn consent_covers(&self, model: &str) -> bool {
        let accepted = self.task.policy.accepted(&self.layout.in_other_files);
        accepted.contains(model)
    }

    pub(crate) fn is_rehearsal(&self) -> bool {
        self.stage == Stage::Rehearsal
    }

    /// Returns the models in memory that the target kept in an earlier rehearsal.
    pub(crate) const fn survivors(&self) -> Option<&BTreeSet<String>> {
        match &self.stage {
            Stage::Drained { survivors, .. } => survivors.as_ref(),
            Stage::Rehearsal => None,
        }
    }

    pub(crate) const fn counted(&self) -> Option<&Reading> {
        match &self.live {
            Live::Counted(reading) => Some(reading),
            Live::Uncounted { .. } | Live::Stopped => None,
        }
    }

    /// Returns the newest copy of this kind that the target wrote.
    pub(crate) fn targets_copy(&self, kind: CopyKind) -> Option<&CopyId> {
        newest(&self.copies, kind, self.task.target)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use aegis_updates_model::data::layout::Storage;
    use aegis_updates_model::data::reasons::Objection;

    use super::*;
    use crate::data::evidence::questions::{Question, Stop};

    pub(crate) fn stopped_node(writer: Digest) -> Facts {
        Facts {
            task: DataTask::recovery(writer),
            layout: Layout {
                storage: Storage::Directory,
                restorable: BTreeSet::new(),
                in_other_files: BTreeSet::new(),
                in_memory: BTreeSet::new(),
                hashable: BTreeSet::new(),
                convertible: BTreeSet::new(),
                saves_regularly: false,
            },
            situation: Situation::Verified,
            stage: Stage::Rehearsal,
            writer,
            live: Live::Stopped,
            earlier: None,
            left_by_export: None,
            moves_clients: false,
            copies: Vec::new(),
            file_history: History::default(),
            answers: Answers::default(),
        }
    }

    #[test]
    fn absent_or_failed_trial_stops_the_decision() {
        let binary = Digest::of(b"binary");
        let trial = || Trial::new(&Files::Live, &[binary]);
        let why = || DataError::unavailable("no sandbox");
        for (answer, suspects_loss, expected) in [
            (Some(Ok(TrialOutcome::default())), false, None),
            (None, false, Some(Stop::Ask(Question::Trial(trial())))),
            (
                Some(Err(why())),
                false,
                Some(Stop::Objection(Objection::NotRehearsed(why()))),
            ),
            (
                Some(Err(why())),
                true,
                Some(Stop::Objection(Objection::Failed(why()))),
            ),
        ] {
            let mut facts = stopped_node(binary);
            facts.answers.trials.extend(answer.map(|it| (trial(), it)));
            if suspects_loss {
                facts.answers.after_save.push(Ok(Reading::default()));
            }
            assert_eq!(facts.trial(trial()).err(), expected);
        }
    }
}
