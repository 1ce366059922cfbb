//! The status of one node within an update plan, and its allowed transitions.
//!
//! Each transition is a method of `Status`, named for its event, that returns the new status or an
//! error.
//!
//! Fields ending in `_run_ms` use the replicated run clock, which nearly stops while the cluster
//! has no quorum.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::spec::Binary;
use crate::base::failure::Class;

/// A step of a node's update. The values are listed in the order in which they run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub enum Step {
    Staging,
    Draining,
    /// The final step of a drain plan. Other plans do not use it.
    Drained,
    Flushing,
    BackingUp,
    Swapping,
    Restarting,
    Verifying,
    Rejoining,
    Soaking,
}

impl Step {
    /// The steps of an update, in order.
    pub const UPDATE_STEPS: [Self; 9] = [
        Self::Staging,
        Self::Draining,
        Self::Flushing,
        Self::BackingUp,
        Self::Swapping,
        Self::Restarting,
        Self::Verifying,
        Self::Rejoining,
        Self::Soaking,
    ];

    /// The steps that follow a grant, in order.
    pub const GRANTED_STEPS: [Self; 8] = [
        Self::Draining,
        Self::Flushing,
        Self::BackingUp,
        Self::Swapping,
        Self::Restarting,
        Self::Verifying,
        Self::Rejoining,
        Self::Soaking,
    ];

    /// Describes the step, to complete a sentence such as `db2 is restarting`.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Staging => "preparing and checking the release",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Flushing => "flushing data to disk",
            Self::BackingUp => "preparing the binary",
            Self::Swapping => "preparing to restart",
            Self::Restarting => "restarting",
            Self::Verifying => "being verified",
            Self::Rejoining => "returning to service",
            Self::Soaking => "soaking",
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Staging => "Staging",
            Self::Draining => "Draining",
            Self::Drained => "Drained",
            Self::Flushing => "Flushing",
            Self::BackingUp => "BackingUp",
            Self::Swapping => "Swapping",
            Self::Restarting => "Restarting",
            Self::Verifying => "Verifying",
            Self::Rejoining => "Rejoining",
            Self::Soaking => "Soaking",
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The status of a node in a plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Pending,
    Staging,
    Staged,
    /// The node has a grant. `step` is `None` until its host starts, and then runs from Draining to
    /// Soaking.
    Updating {
        step: Option<Step>,
    },
    Updated,
    Failed {
        class: Class,
        detail: String,
    },
    RollingBack {
        step: Option<Step>,
    },
    RolledBack,
    Skipped {
        reason: String,
    },
    NeedsOperator {
        class: Class,
        detail: String,
    },
}

/// Every transition as (from, event, to), with the steps from Draining to Soaking merged into one
/// status. The state diagram and the transition coverage check are derived from this table.
#[cfg(any(test, feature = "testing"))]
pub const EDGES: &[(&str, &str, &str)] = &[
    ("Pending", "stage", "Staging"),
    ("Pending", "staged", "Staged"),
    ("Staging", "staged", "Staged"),
    ("Pending", "updated", "Updated"),
    ("Staging", "updated", "Updated"),
    ("Staged", "grant", "Updating"),
    ("Updating", "return_grant", "Staged"),
    ("Updating", "updated", "Updated"),
    ("Updating", "grant_rollback", "RollingBack"),
    ("Updated", "grant_rollback", "RollingBack"),
    ("Failed", "grant_rollback", "RollingBack"),
    ("Failed", "rolled_back", "RolledBack"),
    ("RollingBack", "rolled_back", "RolledBack"),
    ("Pending", "fail", "Failed"),
    ("Staging", "fail", "Failed"),
    ("Staged", "fail", "Failed"),
    ("Updating", "fail", "Failed"),
    ("Updated", "fail", "Failed"),
    ("Pending", "need_operator", "NeedsOperator"),
    ("Staging", "need_operator", "NeedsOperator"),
    ("Updating", "need_operator", "NeedsOperator"),
    ("Updated", "need_operator", "NeedsOperator"),
    ("RollingBack", "need_operator", "NeedsOperator"),
    ("Failed", "retry", "Pending"),
    ("Skipped", "retry", "Pending"),
    ("Pending", "skip", "Skipped"),
    ("Staging", "skip", "Skipped"),
    ("Staged", "skip", "Skipped"),
    ("Updating", "skip", "Skipped"),
    ("Failed", "skip", "Skipped"),
    ("RollingBack", "skip", "Skipped"),
    ("NeedsOperator", "skip", "Skipped"),
    ("Updated", "skip_rollback", "Skipped"),
];

/// A plan's record of one of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub status: Status,
    /// When the status last changed.
    pub since_run_ms: u64,
    /// The binary that a rollback restores. It is fixed by the host's last preflight report before
    /// the drain permit.
    pub rollback_target: Option<Binary>,
    /// The binary that this node should run, if the plan has no release of its own, as in a
    /// rollback plan. `None` in an update.
    pub target: Option<Binary>,
    /// Whether a permit of this plan was accepted for the node. The first one lets it leave
    /// rotation.
    pub permitted: bool,
    /// The furthest point that the update has reached. Steps that are repeated after a revert do
    /// not count as progress of the plan.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached: Option<Milestone>,
    /// When the node left rotation for this plan. `None` while it is in rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "away_since_run_ms")]
    pub out_of_rotation_since_run_ms: Option<u64>,
    /// When the node's host was recorded as unreachable. `None` while it is reachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "cut_off_since_run_ms")]
    pub unreachable_since_run_ms: Option<u64>,
    /// Whether clients may have written data through the plan's binary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_served: bool,
    /// The name of the database backup taken for this update. In a rollback plan, the backup to
    /// restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// What the data checks found on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_notes: Vec<String>,
    /// The kind of each note.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data_kinds: Vec<super::findings::FindingKind>,
    /// What those notes or the host's failure imply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<crate::plans::outlook::Outlook>,
    /// The host's latest judgement of clients' statements on the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statements: Option<crate::statements::Judgement>,
    /// The plan has paused for that judgement, and does not do so again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused_for_statements: bool,
    /// The crashes that the host has seen during the plan.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub crashes: u32,
    /// The database has exited without a confirmed save during the plan, so no comparison shows that
    /// it has all its data (R24).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unsaved_exit: bool,
    /// The node is skipped only because its host is marked down, so a rollback plan includes it again
    /// when the host returns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_skipped_while_down: bool,
}

const fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// A point in a node's update, ordered by status and then by step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Milestone {
    Staging,
    Staged,
    Granted(Option<Step>),
}

/// The error for an event that is not allowed in the node's current status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvalidNodeTransition {
    pub from: String,
    pub event: String,
}

impl Status {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Staging => "Staging",
            Self::Staged => "Staged",
            Self::Updating { step: None } => "Granted",
            Self::Updating { step: Some(step) } => step.name(),
            Self::Updated => "Updated",
            Self::Failed { .. } => "Failed",
            Self::RollingBack { .. } => "RollingBack",
            Self::RolledBack => "RolledBack",
            Self::Skipped { .. } => "Skipped",
            Self::NeedsOperator { .. } => "NeedsOperator",
        }
    }

    /// Returns whether entering this status takes the node out of rotation.
    pub const fn leaves_rotation(&self) -> bool {
        matches!(
            self,
            Self::Updating {
                step: Some(Step::Draining)
            } | Self::RollingBack {
                step: Some(Step::Draining)
            }
        )
    }

    /// Returns whether the node is back in rotation in this status.
    pub const fn is_back_in_rotation(&self) -> bool {
        matches!(
            self,
            Self::Updating {
                step: Some(Step::Soaking)
            } | Self::RollingBack {
                step: Some(Step::Soaking)
            } | Self::Staged
                | Self::Updated
                | Self::RolledBack
        )
    }

    /// Returns whether clients may be reaching the new binary. They do by the end of Rejoining at
    /// the latest.
    const fn serves_new_binary(&self) -> bool {
        matches!(
            self,
            Self::Updating {
                step: Some(Step::Rejoining | Step::Soaking)
            } | Self::Updated
        )
    }

    /// Returns how far the update is, or `None` if it has not started or is no longer moving
    /// forward.
    const fn milestone(&self) -> Option<Milestone> {
        match self {
            Self::Staging => Some(Milestone::Staging),
            Self::Staged => Some(Milestone::Staged),
            Self::Updating { step } => Some(Milestone::Granted(*step)),
            _ => None,
        }
    }

    /// Returns the name used in `EDGES`, where all steps of an update are one status.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Updating { .. } => "Updating",
            other => other.name(),
        }
    }

    /// The host started staging.
    pub fn stage(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Pending | Self::Staging => Ok(Self::Staging),
            _ => Err(self.invalid_transition("stage")),
        }
    }

    /// The host has stored and verified the new binary.
    pub fn staged(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Pending | Self::Staging => Ok(Self::Staged),
            _ => Err(self.invalid_transition("staged")),
        }
    }

    /// The leader granted the update, or renewed the grant.
    pub fn grant(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Staged | Self::Updating { .. } => Ok(Self::Updating { step: None }),
            _ => Err(self.invalid_transition("grant")),
        }
    }

    /// The host entered a step.
    pub fn enter(&self, step: Step) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Pending | Self::Staging if step == Step::Staging => Ok(Self::Staging),
            Self::Updating { .. } if step != Step::Staging => {
                Ok(Self::Updating { step: Some(step) })
            }
            Self::RollingBack { .. } if step != Step::Staging => {
                Ok(Self::RollingBack { step: Some(step) })
            }
            _ => Err(self.invalid_transition("enter")),
        }
    }

    /// The node is healthy and runs the plan's binary with the expected version.
    pub fn updated(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Pending | Self::Staging | Self::Updating { .. } => Ok(Self::Updated),
            _ => Err(self.invalid_transition("updated")),
        }
    }

    /// The node was reverted before its binary was swapped. It can get another grant.
    pub fn return_grant(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Updating { .. } => Ok(Self::Staged),
            _ => Err(self.invalid_transition("return_grant")),
        }
    }

    pub fn fail(&self, class: Class, detail: String) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Pending
            | Self::Staging
            | Self::Staged
            | Self::Updating { .. }
            | Self::Updated => Ok(Self::Failed { class, detail }),
            _ => Err(self.invalid_transition("fail")),
        }
    }

    /// The node failed, and nothing more is attempted automatically.
    pub fn need_operator(
        &self,
        class: Class,
        detail: String,
    ) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Pending
            | Self::Staging
            | Self::Updating { .. }
            | Self::Updated
            | Self::RollingBack { .. } => Ok(Self::NeedsOperator { class, detail }),
            _ => Err(self.invalid_transition("need_operator")),
        }
    }

    /// The leader granted a rollback to the rollback target, or renewed that grant.
    pub fn grant_rollback(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Failed { .. }
            | Self::Updated
            | Self::Updating { .. }
            | Self::RollingBack { .. } => Ok(Self::RollingBack { step: None }),
            _ => Err(self.invalid_transition("grant_rollback")),
        }
    }

    /// The node runs its rollback target again.
    pub fn rolled_back(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::RollingBack { .. } | Self::Failed { .. } => Ok(Self::RolledBack),
            _ => Err(self.invalid_transition("rolled_back")),
        }
    }

    /// An operator or the plan's strategy skipped the node.
    pub fn skip(&self, reason: String) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Updated | Self::RolledBack | Self::Skipped { .. } => {
                Err(self.invalid_transition("skip"))
            }
            _ => Ok(Self::Skipped { reason }),
        }
    }

    /// A rollback continues without the node, because its host is marked down.
    pub fn skip_rollback(&self, reason: String) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Updated => Ok(Self::Skipped { reason }),
            _ => Err(self.invalid_transition("skip_rollback")),
        }
    }

    /// An operator requested another attempt.
    pub fn retry(&self) -> Result<Self, InvalidNodeTransition> {
        match self {
            Self::Failed { .. } | Self::Skipped { .. } => Ok(Self::Pending),
            _ => Err(self.invalid_transition("retry")),
        }
    }

    fn invalid_transition(&self, event: &str) -> InvalidNodeTransition {
        InvalidNodeTransition {
            from: self.name().to_owned(),
            event: event.to_owned(),
        }
    }
}

impl Progress {
    /// Returns whether a drain plan has the node out of rotation for host maintenance.
    pub fn is_drained(&self) -> bool {
        let step = Some(Step::Drained);
        self.status == Status::Updating { step }
    }

    pub const fn new(run_ms: u64) -> Self {
        Self {
            status: Status::Pending,
            since_run_ms: run_ms,
            rollback_target: None,
            target: None,
            permitted: false,
            reached: None,
            out_of_rotation_since_run_ms: None,
            unreachable_since_run_ms: None,
            has_served: false,
            backup: None,
            data_notes: Vec::new(),
            data_kinds: Vec::new(),
            outlook: None,
            statements: None,
            paused_for_statements: false,
            crashes: 0,
            has_unsaved_exit: false,
            is_skipped_while_down: false,
        }
    }

    /// Enters `status` at `run_ms`. Returns whether this counts as progress, which a repeated step
    /// does not.
    pub fn enter(&mut self, status: Status, run_ms: u64) -> bool {
        self.since_run_ms = run_ms;
        let milestone = status.milestone();
        // A status without a milestone, such as `Updated` or `Failed`, always counts as progress.
        let is_progress = milestone.is_none() || milestone > self.reached;
        if is_progress {
            self.reached = milestone;
        }
        self.has_served |= self.permitted && status.serves_new_binary();
        self.is_skipped_while_down &= status == self.status;
        self.status = status;
        is_progress
    }

    /// Records the rollback target from a preflight report, and returns the target in effect.
    ///
    /// The target is fixed once the node has had a drain permit. A node that is retried may already
    /// run the plan's binary, and would otherwise report that as its rollback target.
    pub fn record_rollback_target(&mut self, reported: &Binary) -> &Binary {
        if !self.permitted {
            self.rollback_target = None;
        }
        self.rollback_target.get_or_insert_with(|| reported.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Applies every event to every status and compares the result with `EDGES`.
    #[test]
    fn transition_table_matches_methods() {
        let (class, detail) = (Class::DrainFailed, String::new);
        let statuses = [
            Status::Pending,
            Status::Staging,
            Status::Staged,
            Status::Updating { step: None },
            Status::Updated,
            Status::Failed {
                class,
                detail: detail(),
            },
            Status::RollingBack { step: None },
            Status::RolledBack,
            Status::Skipped { reason: detail() },
            Status::NeedsOperator {
                class,
                detail: detail(),
            },
        ];
        let mut actual_edges = BTreeSet::new();
        for from in &statuses {
            let events = [
                ("stage", from.stage()),
                ("staged", from.staged()),
                ("grant", from.grant()),
                ("updated", from.updated()),
                ("return_grant", from.return_grant()),
                ("fail", from.fail(class, detail())),
                ("need_operator", from.need_operator(class, detail())),
                ("grant_rollback", from.grant_rollback()),
                ("rolled_back", from.rolled_back()),
                ("skip", from.skip(detail())),
                ("skip_rollback", from.skip_rollback(detail())),
                ("retry", from.retry()),
            ];
            for (event, to) in events {
                if let Some(to) = to.ok().filter(|to| to != from) {
                    actual_edges.insert((from.kind(), event, to.kind()));
                }
            }
        }
        assert_eq!(actual_edges, EDGES.iter().copied().collect::<BTreeSet<_>>());
    }
}
