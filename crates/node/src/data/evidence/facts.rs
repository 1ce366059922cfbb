//! The input of `decision::decide`, which chooses what happens to a node's data before a binary starts.
//! `procedure` gathers these facts from the host. Nothing here decides or changes anything.
//!
//! An *in-memory model*, such as the secrets, exists only in the memory of the database's process.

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
    /// The host keeps the in-memory models by exporting them before the stop, and importing them into the
    /// next process. This lists the records that the export leaves out. `None` if there is no export.
    pub left_by_export: Option<Vec<Loss>>,
    /// During the drain, a load balancer would move clients to a node that lacks their data.
    pub moves_clients: bool,
    /// The copies of the data directory that the host keeps.
    pub copies: Vec<CopyInfo>,
    /// What earlier trials and starts showed about the files that belong to no known model, such as which
    /// of them a change of binary does not endanger.
    pub file_history: History,
    /// The results of the expensive operations, such as trials, that the decision has requested.
    pub answers: Answers,
}

/// When the decision is made. A plan decides once before it drains the node, and again afterwards.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The node serves, so clients keep changing the files.
    Rehearsal,
    /// The node is out of rotation. The fields hold the results of the rehearsal, and are `None` unless
    /// this target was rehearsed.
    Drained {
        /// The in-memory models whose records the target still had after its start in a trial. The restart
        /// is not expected to lose them.
        survivors: Option<BTreeSet<String>>,
        /// For a rollback, the target's record counts for the models that it read completely in the
        /// rehearsal. These models need no second trial.
        readable: Option<Box<Reading>>,
    },
}

/// The record counts of the running database. A failed count is `Uncounted` and never an empty reading,
/// which would suggest that there is nothing to lose.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Live {
    Counted(Reading),
    /// The process runs, but its count failed.
    Uncounted {
        why: DataError,
        /// The in-memory models that may hold records.
        in_use: BTreeSet<String>,
    },
    /// No process runs, or the decision is about a copy instead of the live files (see `Facts::files`).
    Stopped,
}

/// The facts that are too expensive to gather in advance. If the decision needs one, it returns a
/// `Question`. `procedure` then stores the result here, and runs the decision again.
#[derive(Debug, Clone, Default)]
pub(crate) struct Answers {
    /// The outcome of each trial.
    pub trials: BTreeMap<Trial, Result<TrialOutcome, DataError>>,
    /// For each copy, the models whose live files differ from those in the copy.
    pub changes: BTreeMap<CopyId, BTreeSet<String>>,
    /// Listings of the files that belong to no known model, in the live directory or in a copy.
    pub other_files: BTreeMap<Files, OtherFiles>,
    /// For each model, the result of converting it into a format that an older binary can read.
    pub conversions: BTreeMap<String, Result<Converted, DataError>>,
    /// A second count of the running database, which shows what clients are changing.
    pub recount: Option<Result<Reading, DataError>>,
    /// Counts of the running database that were each taken after one of its periodic saves. The decision
    /// asks for them if the files seem to lack records, which may just not have been saved yet.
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
    /// Returns the files that the decision is about, normally the live ones.
    ///
    /// If an unverified binary has run while clients were shut out (`Fenced`), it may have damaged the live
    /// files. This then returns the copy from before that binary's start. No client has written since, so
    /// the copy is complete.
    pub(crate) fn files(&self) -> Files {
        match &self.situation {
            Situation::Fenced { copy, .. } => Files::Copy(copy.clone()),
            Situation::Verified | Situation::Exposed { .. } => Files::Live,
        }
    }

    /// Whether the operator has accepted the loss of this model with `--accept-loss`. The option may name
    /// the model itself, or name `other-files`, which covers the models in `Layout::in_other_files`.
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

    /// Whether the node is drained, and this target was rehearsed before.
    pub(crate) const fn was_rehearsed(&self) -> bool {
        self.survivors().is_some()
    }

    /// Returns the in-memory models whose records the target kept in the rehearsal. Returns `None` during
    /// the rehearsal, or if there was none.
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

    /// Returns the newest copy of this kind that was made of files written by the target binary.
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
