//! The jobs that a host runs on a scratch copy of the data, and their results.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::copy::CopyId;
use super::other_files::OtherFiles;
use super::reading::Reading;
use super::timing::RestartTimes;
use crate::base::digest::Digest;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Files {
    Live,
    Copy(CopyId),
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<RestartTimes>,
    /// The last output of the binary that failed. The host removes it before any decision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<String>,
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

impl Trial {
    pub fn new(files: &Files, binaries: &[Digest]) -> Self {
        Self {
            files: files.clone(),
            binaries: binaries.to_vec(),
            digests: BTreeSet::new(),
            stops_last: false,
        }
    }

    pub fn with_stops(files: &Files, binaries: &[Digest]) -> Self {
        Self {
            stops_last: true,
            ..Self::new(files, binaries)
        }
    }
}

/// What one binary read in a trial, or how it failed.
pub type Read<'a> = Result<&'a Reading, &'a str>;

impl TrialOutcome {
    /// Returns what each binary read, in the order of `Trial::binaries`.
    pub fn readings<const N: usize>(&self) -> [Read<'_>; N] {
        std::array::from_fn(|index| match self.steps.get(index) {
            Some(step) => step.as_ref().map_err(String::as_str),
            None => Err("was not started"),
        })
    }

    /// Returns what the binary of a trial with one binary read.
    pub fn reading(&self) -> Read<'_> {
        let [only] = self.readings();
        only
    }
}
