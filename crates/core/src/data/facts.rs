//! The input of the decision about a node's data, and the questions with which the decision asks
//! for the facts that are expensive to gather.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::copy::{CopyId, CopyInfo, CopyKind};
use super::reading::{Loss, Reading};
use super::reasons::Hold;
use super::unknown::Unknown;
use crate::base::digest::Digest;
use crate::data::task::DataTask;

/// Everything that is known before a binary starts.
#[derive(Debug, Clone)]
pub struct Facts {
    pub task: DataTask,
    pub layout: Layout,
    /// The files that hold every acknowledged write. They are a copy if no client could reach the
    /// database since that copy was made, whatever has happened to the live files.
    pub files: Files,
    /// Restoring that copy undoes a conversion that an earlier attempt made.
    pub undoes_conversion: bool,
    /// The binary that wrote `files`.
    pub writer: Digest,
    pub live: Live,
    /// The newest reading of verified data. Clients may have changed anything since.
    pub earlier: Option<Reading>,
    /// A binary has started since that reading, and has not been verified.
    pub is_unverified: bool,
    /// What that binary was found to lack.
    pub missing: Vec<Loss>,
    /// The binary that lacks it, unless it is the one that the data came from.
    pub lost_by: Option<Digest>,
    /// The models in memory that survived a rehearsal of this target. `None` before a rehearsal.
    pub survivors: Option<BTreeSet<String>>,
    /// What the target read in the rehearsal of this rollback, without the models that it could not.
    pub readable: Option<Reading>,
    /// What the process holds in memory and the host cannot export. `None` if it exports nothing.
    pub unexportable: Option<Vec<Loss>>,
    /// No node has been drained yet, so clients keep changing the files.
    pub is_rehearsal: bool,
    pub copies: Vec<CopyInfo>,
    pub answers: Answers,
}

/// How the database stores its models.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    pub storage: Storage,
    /// The models whose files are known, so that each can be restored alone.
    pub restorable: BTreeSet<String>,
    /// The models that a restart loses, unless a rehearsal shows otherwise.
    pub in_memory: BTreeSet<String>,
    /// The models whose values a trial can compare.
    pub hashable: BTreeSet<String>,
    /// The models that can be exported in a form that every version reads.
    pub convertible: BTreeSet<String>,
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
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialOutcome {
    /// What each binary read, up to and including the first that failed. The error is worded to
    /// follow "the database".
    pub steps: Vec<Result<Reading, String>>,
    /// The models whose files changed during every attempt to copy them.
    pub torn: BTreeSet<String>,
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
    /// What does the live database hold by now?
    Recount,
    /// What does the writer export of this model?
    Convert(String),
}

#[derive(Debug, Clone, Default)]
pub struct Answers {
    pub trials: BTreeMap<Trial, Result<TrialOutcome, Unknown>>,
    pub changes: BTreeMap<CopyId, BTreeSet<String>>,
    pub conversions: BTreeMap<String, Result<Converted, Unknown>>,
    pub recount: Option<Result<Reading, Unknown>>,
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
    pub(super) fn trial(&self, trial: Trial) -> Result<&TrialOutcome, Stop> {
        match self.answers.trials.get(&trial) {
            Some(Ok(outcome)) => Ok(outcome),
            Some(Err(why)) => Err(Hold::NotRehearsed(why.clone()).into()),
            None => Err(Stop::Ask(Question::Trial(trial))),
        }
    }

    /// Returns the models whose files may differ from those in `copy`.
    pub(super) fn changed_since(&self, copy: &CopyId) -> Result<BTreeSet<String>, Stop> {
        match &self.files {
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
            Some(Err(why)) => Err(Hold::NotRehearsed(why.clone()).into()),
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
        let copies = self.copies.iter();
        let own = copies.filter(|copy| copy.kind == kind && copy.binary == Some(self.task.target));
        Some(&own.max_by_key(|copy| copy.age_order())?.id)
    }
}
