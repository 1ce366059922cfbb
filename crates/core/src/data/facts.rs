//! The input of the decision about a node's data, and the questions with which the decision asks
//! for the facts that are expensive to gather.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::copy::{CopyId, CopyInfo, CopyKind, newest};
use super::other_files::{History, OtherFiles};
use super::reading::{Loss, Reading};
use super::reasons::Hold;
use super::situation::Situation;
use super::unknown::Unknown;
use crate::base::digest::Digest;
use crate::data::task::DataTask;

/// Everything that is known before a binary starts.
#[derive(Debug, Clone)]
pub struct Facts {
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
    pub unexportable: Option<Vec<Loss>>,
    pub copies: Vec<CopyInfo>,
    pub file_history: History,
    pub answers: Answers,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stage {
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

/// How the database stores its models.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub storage: Storage,
    /// The models whose files are known, so that each can be restored alone.
    pub restorable: BTreeSet<String>,
    /// The models that `--accept-loss other-files` also covers, because a host that does not know
    /// them counts their files among the other files.
    pub in_other_files: BTreeSet<String>,
    /// The models that a restart loses, unless a rehearsal shows otherwise.
    pub in_memory: BTreeSet<String>,
    /// The models whose values a trial can compare.
    pub hashable: BTreeSet<String>,
    /// The models that can be exported in a form that every version reads.
    pub convertible: BTreeSet<String>,
    /// The running database saves at known intervals, and its stop saves no more than that.
    pub saves_regularly: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    Directory,
    /// The database has no data directory.
    Memory,
    /// The host does not know where the data is.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Files {
    Live,
    Copy(CopyId),
}

/// What the process that wrote the files holds now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Live {
    Counted(Reading),
    /// `in_use` lists the models in memory that the files show to be in use.
    Uncounted {
        why: Unknown,
        in_use: BTreeSet<String>,
    },
    Stopped,
}

/// A run of binaries, one after the other, on one scratch copy of some files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trial {
    pub files: Files,
    pub binaries: Vec<Digest>,
    /// The models whose content the first two binaries also hash.
    pub digests: BTreeSet<String>,
    /// The last binary is stopped cleanly, like the others.
    pub stops_last: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialOutcome {
    /// What each binary read, up to and including the first that failed. The error is worded to
    /// follow "the database".
    pub steps: Vec<Result<Reading, String>>,
    /// The models whose files changed during every attempt to copy them.
    pub torn: BTreeSet<String>,
    /// The files that no model explains, after each clean stop.
    #[serde(default)]
    pub stops: Vec<OtherFiles>,
}

/// The export of one model into a copy of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    pub model: String,
    pub copy: CopyId,
}

#[derive(Debug, Clone)]
pub struct Converted {
    pub copy: CopyId,
    /// The counts and fingerprints of what was exported.
    pub reading: Reading,
}

/// A fact that the decision needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Question {
    Trial(Trial),
    /// Which models' live files differ from those in this copy?
    Changes(CopyId),
    /// Which of these files does no model explain?
    OtherFiles(Files),
    /// What does the live database hold by now?
    Recount,
    /// What does it hold once it has saved again? This discards the answers to all other questions.
    AfterSave,
    /// What does the writer export of this model?
    Convert(String),
}

#[derive(Debug, Clone, Default)]
pub struct Answers {
    pub trials: BTreeMap<Trial, Result<TrialOutcome, Unknown>>,
    pub changes: BTreeMap<CopyId, BTreeSet<String>>,
    pub other_files: BTreeMap<Files, OtherFiles>,
    pub conversions: BTreeMap<String, Result<Converted, Unknown>>,
    pub recount: Option<Result<Reading, Unknown>>,
    /// One reading for each save that was awaited.
    pub after_save: Vec<Result<Reading, Unknown>>,
}

/// Why the decision is not a start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    Ask(Question),
    Hold(Hold),
}

impl From<Hold> for Stop {
    fn from(hold: Hold) -> Self {
        Self::Hold(hold)
    }
}

impl Trial {
    pub fn new(files: &Files, binaries: &[Digest]) -> Self {
        Self {
            files: files.clone(),
            binaries: binaries.to_vec(),
            digests: BTreeSet::new(),
            stops_last: false,
        }
    }

    pub(super) fn with_stops(files: &Files, binaries: &[Digest]) -> Self {
        Self {
            stops_last: true,
            ..Self::new(files, binaries)
        }
    }
}

impl TrialOutcome {
    pub fn step(&self, index: usize) -> Result<&Reading, &str> {
        match self.steps.get(index) {
            Some(step) => step.as_ref().map_err(String::as_str),
            None => Err("was not started"),
        }
    }
}

impl Facts {
    pub(super) fn files(&self) -> Files {
        self.situation.files()
    }

    pub(super) fn accepts(&self, model: &str) -> bool {
        let accepted = self.task.policy.accepted(&self.layout.in_other_files);
        accepted.contains(model)
    }

    pub(super) fn is_rehearsal(&self) -> bool {
        self.stage == Stage::Rehearsal
    }

    pub(super) const fn survivors(&self) -> Option<&BTreeSet<String>> {
        match &self.stage {
            Stage::Drained { survivors, .. } => survivors.as_ref(),
            Stage::Rehearsal => None,
        }
    }

    pub(super) fn trial(&self, trial: Trial) -> Result<&TrialOutcome, Stop> {
        match self.answers.trials.get(&trial) {
            Some(Ok(outcome)) => Ok(outcome),
            // An earlier trial has shown a shortfall, so the refusal must not advise skipping trials.
            Some(Err(why)) if !self.answers.after_save.is_empty() => {
                Err(Hold::Failed(why.clone()).into())
            }
            Some(Err(why)) => Err(Hold::NotRehearsed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Trial(trial))),
        }
    }

    /// Returns a further trial after a shortfall in `model`. If it fails, the refusal does
    /// not advise skipping trials.
    pub(super) fn confirming_trial(
        &self,
        binaries: &[Digest],
        model: &str,
    ) -> Result<&TrialOutcome, Stop> {
        // Naming the model also keeps the first trial from being taken as the answer.
        let trial = Trial {
            digests: [model.to_owned()].into(),
            ..Trial::new(&self.files(), binaries)
        };
        match self.trial(trial) {
            Err(Stop::Hold(Hold::NotRehearsed(why))) => Err(Hold::Failed(why).into()),
            result => result,
        }
    }

    /// Whether a trial of the current files has read too little of a stored model, without consent.
    pub(super) fn has_seen_shortfall(&self) -> bool {
        let trials = self.answers.trials.iter();
        let trials = trials.filter(|(trial, _)| trial.files == self.files());
        trials.flat_map(|(_, outcome)| outcome).any(|outcome| {
            let shortfall = |reading: &Reading| {
                let mut losses =
                    reading.damage_since(self.earlier.as_ref().unwrap_or(&Reading::default()));
                let before = self.counted().or(outcome.step(0).ok());
                losses.extend(before.into_iter().flat_map(|it| it.losses(reading)));
                losses
            };
            let mut losses = outcome.steps.iter().flatten().flat_map(shortfall);
            losses.any(|Loss { model, .. }| {
                !(outcome.torn.contains(&model)
                    || self.layout.in_memory.contains(&model)
                    || self.accepts(&model))
            })
        })
    }

    /// Returns the models whose files may differ from those in `copy`.
    pub(super) fn changed_since(&self, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
        match &self.files() {
            Files::Copy(current) if current == copy => Ok(BTreeSet::new()),
            Files::Copy(_) => {
                let mut all = self.layout.restorable.clone();
                all.insert(super::OTHER_FILES.to_owned());
                Ok(all)
            }
            Files::Live => {
                let changes = self.answers.changes.get(copy).cloned();
                changes.ok_or_else(|| Stop::Ask(Question::Changes(copy.clone())))
            }
        }
    }

    pub(super) fn recount(&self) -> Result<&Reading, Stop> {
        match &self.answers.recount {
            Some(Ok(reading)) => Ok(reading),
            // Only a suspected loss leads here, so the refusal must not advise skipping the check.
            Some(Err(why)) => Err(Hold::Failed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Recount)),
        }
    }

    pub(super) const fn counted(&self) -> Option<&Reading> {
        match &self.live {
            Live::Counted(reading) => Some(reading),
            Live::Uncounted { .. } | Live::Stopped => None,
        }
    }

    /// Returns the newest copy of this kind that the target wrote.
    pub(super) fn targets_copy(&self, kind: CopyKind) -> Option<&CopyId> {
        newest(&self.copies, kind, self.task.target)
    }
}
