//! The input of `decision::decide`, which chooses what happens to a node's data before a binary
//! starts. `procedure` gathers these facts from the host. Nothing here decides or changes anything.
//!
//! The *target* is the binary to start. A *model* is a kind of data, such as `sql`, and a *reading*
//! holds the record counts that one binary reported. A *trial* runs binaries on a scratch copy of
//! the data. Data is *verified* once the checks after its last restart have passed.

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
    /// The target, the kind of restart, and the losses that the operator accepts.
    pub task: DataTask,
    /// Where the database stores each model.
    pub layout: Layout,
    /// Whether an unverified binary has run, and whether clients could write to it.
    pub situation: Situation,
    pub stage: Stage,
    /// The binary that wrote the files that `Facts::files` returns.
    pub writer: Digest,
    pub live: Live,
    /// The newest reading of verified data. Clients may have changed anything since.
    pub earlier: Option<Reading>,
    /// The host exports what the database holds only in memory, and imports it into the next
    /// process. This is what the export leaves out, or `None` if there is no export.
    pub left_by_export: Option<Vec<Loss>>,
    /// During the drain, a load balancer would move clients to a node that lacks their data.
    pub moves_clients: bool,
    /// The copies of the data directory that the host keeps.
    pub copies: Vec<CopyInfo>,
    /// What earlier trials and starts showed about the files that belong to no known model.
    pub file_history: History,
    pub answers: Answers,
}

/// When the decision is made. A plan decides once before it drains the node, and again afterwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The node serves, so clients keep changing the files.
    Rehearsal,
    /// The node is out of rotation. The fields are `None` unless this target was rehearsed.
    Drained {
        /// The models in memory whose records the target still had after its start in a trial.
        survivors: Option<BTreeSet<String>>,
        /// For a rollback, the target's reading of the models that it read in full.
        readable: Option<Box<Reading>>,
    },
}

/// What the process that wrote the files holds now. A failed count is never an empty reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Live {
    Counted(Reading),
    /// The process runs, but its count failed.
    Uncounted {
        why: DataError,
        /// The models in memory that may hold records.
        in_use: BTreeSet<String>,
    },
    /// No process runs, or the facts describe a copy.
    Stopped,
}

/// The expensive facts that the decision has asked for so far. Each field answers one kind of
/// `Question`.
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
    /// Returns the files that the decision is about. These are the live files, unless an unverified
    /// binary has run on them without clients. The copy from before its start then holds every
    /// acknowledged write, and cannot be damaged.
    pub(crate) fn files(&self) -> Files {
        match &self.situation {
            Situation::Fenced { copy, .. } => Files::Copy(copy.clone()),
            Situation::Verified | Situation::Exposed { .. } => Files::Live,
        }
    }

    /// Whether `--accept-loss` covers this model. It may name the model, or `other-files`, which
    /// includes `Layout::in_other_files`. `DataPolicy::accepts` tests only the model's name.
    pub(crate) fn consent_covers(&self, model: &str) -> bool {
        let accepted = self.task.policy.accepted(&self.layout.in_other_files);
        accepted.contains(model)
    }

    /// Whether the model is kept in files, and not just in the memory of the process.
    pub(crate) fn is_stored(&self, model: &str) -> bool {
        !self.layout.in_memory.contains(model)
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

    /// Returns the count of the running process, if there is one.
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
            assert_eq!(facts.ask_for_trial(trial()).err(), expected);
        }
    }
}
