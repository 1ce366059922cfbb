//! Describes trials and their results.
//!
//! A *trial* starts database binaries in a sandbox, one after the other, on a scratch copy of a
//! node's data, and counts the records that each one reads. It shows what an update or a rollback
//! would lose, without touching the real files. A *model* is a kind of data, such as `sql`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::copy::CopyId;
use super::other_files::OtherFiles;
use super::reading::Reading;
use super::timing::RestartTimes;
use crate::base::digest::Digest;

/// The files from which the scratch copy is made.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Files {
    /// The data directory as it is now.
    Live,
    /// A copy that the host saved at an earlier restart.
    Copy(CopyId),
}

/// The request for a trial. Each binary gets the files as the previous one has left them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trial {
    pub files: Files,
    /// The binaries to start, in order, each identified by the hash of its file.
    pub binaries: Vec<Digest>,
    /// The models whose records the first two binaries must hash as well as count. The hashes reveal values
    /// that differ between the two binaries although the counts are equal.
    pub digests: BTreeSet<String>,
    /// Whether the last binary is stopped cleanly, as the earlier ones always are. The trial then shows
    /// what that binary saves as it exits.
    pub stops_last: bool,
}

/// The result of a trial. A `Reading` holds one binary's record counts, by model.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialOutcome {
    /// What each binary read, up to and including the first that failed. An error is a phrase that
    /// completes "the database …".
    pub steps: Vec<Result<Reading, String>>,
    /// The models whose files the live database changed during every attempt to copy them. Their scratch
    /// copy may be inconsistent, so their counts prove nothing.
    pub torn: BTreeSet<String>,
    /// One entry for each binary that was stopped cleanly. It lists the files in the data directory that
    /// belong to no model, as they were after that stop. Record counts do not cover those files.
    #[serde(default)]
    pub stops: Vec<OtherFiles>,
    /// How long the parts of a restart took, if the trial was asked to time them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<RestartTimes>,
    /// The last output of the binary that failed. It may contain private data, so the host removes
    /// it before it passes the outcome on.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<String>,
}

/// The request to convert one model for a rollback, if the older binary cannot read the newer one's files.
/// The host exports the model's records in the older format, and saves them as the new copy `copy`, which
/// the rollback then restores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    pub model: String,
    pub copy: CopyId,
}

/// The result of a `Conversion`.
#[derive(Debug, Clone)]
pub struct Converted {
    pub copy: CopyId,
    /// The counts and hashes of the exported records.
    pub reading: Reading,
}

impl Trial {
    /// Returns a trial that hashes no records, and does not stop its last binary cleanly.
    pub fn new(files: &Files, binaries: &[Digest]) -> Self {
        Self {
            files: files.clone(),
            binaries: binaries.to_vec(),
            digests: BTreeSet::new(),
            stops_last: false,
        }
    }

    /// Returns a trial that stops every binary cleanly, including the last.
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
    /// Returns what each of the first `N` binaries read, in the order of `Trial::binaries`. A binary that
    /// did not run, because an earlier one failed, yields an error.
    pub fn readings<const N: usize>(&self) -> [Read<'_>; N] {
        std::array::from_fn(|index| match self.steps.get(index) {
            Some(step) => step.as_ref().map_err(String::as_str),
            None => Err("was not started"),
        })
    }

    /// Returns what the first binary read, for a trial that has only one.
    pub fn reading(&self) -> Read<'_> {
        let [only] = self.readings();
        only
    }
}
