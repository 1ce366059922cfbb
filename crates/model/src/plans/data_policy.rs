//! The settings with which an operator lets a plan skip data checks or accept a loss of data.
//!
//! The data checks look for data that an update or rollback would lose. They include a rehearsal,
//! which runs the release on a copy of the data. A data model is one kind of data in the database,
//! such as `documents`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::copy_id::CopyId;
use crate::base::ids::NodeName;

/// A pseudo data model for the files that no model claims.
pub const OTHER_FILES: &str = "other-files";

/// A pseudo data model for the writes that peers replicate to a node while it is down. Operators
/// list it in `accept_loss` if a host cannot store those writes.
pub const REPLICATED_WRITES: &str = "replicated-writes";

/// A pseudo data model for the writes that a node's clients leave on other nodes, because a load
/// balancer moves them during its drain.
pub const MOVED_WRITES: &str = "moved-writes";

/// The data model that clients' statements use.
pub const SQL: &str = "sql";

const MODELS_MAX: usize = 32;
/// The longest name of a data model.
pub const MODEL_NAME_MAX: usize = 40;

/// The data checks that a plan runs and the losses that it accepts. By default, every check runs
/// and no loss is accepted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DataPolicy {
    /// Data models in which a loss does not stop the plan.
    pub accept_loss: BTreeSet<String>,
    /// If present, a rollback accepts those losses only on these nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accept_loss_on: Option<Vec<NodeName>>,
    /// Skips the rehearsal of the release on a copy of the data.
    pub skip_rehearsal: bool,
    /// The plan ends after the rehearsal and restarts no node.
    pub rehearse_only: bool,
    /// Marks a rollback as automatic. It accepts no loss.
    pub recovery: bool,
    /// The data-directory copy from which a restart of one node restores the models in
    /// `accept_loss`. The host keeps the replaced files as a new copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_copy: Option<CopyId>,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidPolicy {
    #[error("`accept_loss` takes at most {MODELS_MAX} models")]
    TooManyModels,
    #[error(
        "`accept_loss` takes names of data models, such as vault or documents: up to \
         {MODEL_NAME_MAX} lowercase letters, digits, dashes and underscores"
    )]
    ModelName,
}

impl DataPolicy {
    /// Validates an operator's request.
    pub fn new(accept_loss: &[String], skip_rehearsal: bool) -> Result<Self, InvalidPolicy> {
        if accept_loss.len() > MODELS_MAX {
            return Err(InvalidPolicy::TooManyModels);
        }
        if !accept_loss.iter().all(|model| is_model_name(model)) {
            return Err(InvalidPolicy::ModelName);
        }
        Ok(Self {
            accept_loss: accept_loss.iter().cloned().collect(),
            skip_rehearsal,
            ..Self::default()
        })
    }

    /// Returns the policy of an automatic rollback.
    pub fn recovery() -> Self {
        Self {
            recovery: true,
            ..Self::default()
        }
    }

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the policy that one node applies.
    pub fn for_node(&self, node: &NodeName) -> Self {
        let mut policy = self.clone();
        let covered = policy.accept_loss_on.take();
        if covered.is_some_and(|nodes| !nodes.contains(node)) {
            policy.accept_loss.clear();
        }
        policy
    }

    /// Returns the unpacked archive that the restart restores, if it comes from `node restore`.
    pub fn archive(&self) -> Option<&CopyId> {
        self.restore_copy.as_ref().filter(|it| it.is_archive())
    }

    pub fn accepts(&self, model: &str) -> bool {
        self.accept_loss.contains(model)
    }

    /// Returns the models whose loss is accepted, given those that `other-files` also covers.
    pub fn accepted(&self, in_other_files: &BTreeSet<String>) -> BTreeSet<String> {
        match self.accepts(OTHER_FILES) {
            true => &self.accept_loss | in_other_files,
            false => self.accept_loss.clone(),
        }
    }

    /// Returns one line per operator-chosen deviation from the default. Approvers sign these lines.
    pub fn statement_lines(&self) -> Vec<String> {
        let accepted = self.accept_loss.iter();
        let mut lines: Vec<_> = accepted
            .map(|model| format!("accept-loss {model}"))
            .collect();
        lines.extend(self.skip_rehearsal.then(|| "skip-rehearsal".to_owned()));
        lines.extend(self.rehearse_only.then(|| "rehearse-only".to_owned()));
        let copy = self.restore_copy.as_ref();
        lines.extend(copy.map(|copy| format!("restore-copy {copy}")));
        lines
    }
}

/// Returns whether `name` is a well-formed name for a data model.
pub fn is_model_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    (1..=MODEL_NAME_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}
