//! Finds the restrictions that a change to a scope, the policy, the settings or the repository removes (R27).
//!
//! The state machine records each one in the journal.

use std::collections::BTreeSet;
use std::fmt;

use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::releases::breaking_changes::{BreakingChange, declared};
use aegis_updates_model::releases::repository::{Metadata, Repository};
use aegis_updates_model::scopes::{RollbackPreference, Scope};
use serde::{Deserialize, Serialize};

use crate::state_machine::commands::Settings;

/// A restriction that an administrator or a publisher has set. The journal stores it, so its serialized names
/// must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Restriction {
    /// The scope requires this approver for an update of `nodes`.
    ScopeApprover {
        scope: ScopeName,
        approver: String,
        nodes: BTreeSet<NodeName>,
    },
    /// The scope sets this rollback policy for `nodes`.
    ScopeRollback {
        scope: ScopeName,
        rollback: RollbackPreference,
        nodes: BTreeSet<NodeName>,
    },
    /// Automatic rolls start only in this window.
    Window { window: Window },
    /// The cluster belongs to this cohort.
    Cohort { cohort: String },
    /// An update needs `from` approvals. After the change, it needs `to`.
    Approvals { from: usize, to: usize },
    /// A state snapshot needs `from` voters. After the change, it needs `to`, or else a majority.
    SnapshotApprovals { from: usize, to: Option<usize> },
    /// Automatic rolls wait, because the restored backup did not record the attempted releases.
    RestoredPolicyWait,
    /// A signed release declares this change, which no roll may skip.
    BreakingChange { change: BreakingChange },
}

/// Returns the restrictions of `before` that `after` lacks. `None` means that the scope is deleted.
pub(crate) fn lifted_from_scope(before: &Scope, after: Option<&Scope>) -> Vec<Restriction> {
    let uncovered_nodes = |successor: Option<&Scope>| {
        let nodes = successor.map_or_else(|| before.nodes.clone(), |it| &before.nodes - &it.nodes);
        (!nodes.is_empty()).then_some(nodes)
    };
    let approvers = before.approvers.iter().filter_map(|approver| {
        Some(Restriction::ScopeApprover {
            scope: before.name.clone(),
            approver: approver.clone(),
            nodes: uncovered_nodes(after.filter(|it| it.approvers.contains(approver)))?,
        })
    });
    let rollback = before.rollback.and_then(|rollback| {
        Some(Restriction::ScopeRollback {
            scope: before.name.clone(),
            rollback,
            nodes: uncovered_nodes(after.filter(|it| it.rollback == Some(rollback)))?,
        })
    });
    approvers.chain(rollback).collect()
}

/// Returns the window and the cohorts of `before` that the new policy lacks.
pub(crate) fn lifted_from_policy(
    before: &Repository,
    window: Option<&Window>,
    cohorts: &BTreeSet<String>,
) -> Vec<Restriction> {
    let window = before
        .window
        .clone()
        .filter(|it| Some(it) != window)
        .map(|window| Restriction::Window { window });
    let cohorts = (&before.cohorts - cohorts)
        .into_iter()
        .map(|cohort| Restriction::Cohort { cohort });
    window.into_iter().chain(cohorts).collect()
}

/// Returns the numbers of approvals that are lower in `after`.
pub(crate) fn lifted_from_settings(before: &Settings, after: &Settings) -> Vec<Restriction> {
    let approvals = (after.approvals < before.approvals).then_some(Restriction::Approvals {
        from: before.approvals,
        to: after.approvals,
    });
    let to = after.snapshot_approvals;
    let snapshot_approvals = before
        .snapshot_approvals
        .filter(|from| to.is_none_or(|to| to < *from))
        .map(|from| Restriction::SnapshotApprovals { from, to });
    approvals.into_iter().chain(snapshot_approvals).collect()
}

/// Returns the breaking changes of `before` that the new metadata no longer declares for `product`.
pub(crate) fn lifted_from_repository(
    before: &Repository,
    after: &Metadata,
    product: &str,
) -> Vec<Restriction> {
    let dropped = &declared(&before.metadata, &before.product) - &declared(after, product);
    let to_restriction = |change| Restriction::BreakingChange { change };
    dropped.into_iter().map(to_restriction).collect()
}

impl fmt::Display for Restriction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |nodes: &BTreeSet<NodeName>| {
            format_names(&Vec::from_iter(nodes.iter().map(NodeName::as_str)))
        };
        match self {
            Self::ScopeApprover {
                scope,
                approver,
                nodes,
            } => write!(
                f,
                "approver {approver} of scope {scope}, for {}",
                names(nodes)
            ),
            Self::ScopeRollback {
                scope,
                rollback,
                nodes,
            } => {
                let policy = match rollback {
                    RollbackPreference::Automatic => "automatic",
                    RollbackPreference::Manual => "manual",
                };
                write!(
                    f,
                    "the {policy} rollback policy of scope {scope}, for {}",
                    names(nodes)
                )
            }
            Self::Window { window } => write!(f, "the update window {}", window.describe()),
            Self::Cohort { cohort } => write!(f, "the cluster's membership of cohort {cohort}"),
            Self::Approvals { from, to } => {
                write!(f, "required approvals of an update ({from} → {to})")
            }
            Self::SnapshotApprovals { from, to } => {
                let to = to.map_or_else(|| "a majority".to_owned(), |to| to.to_string());
                write!(f, "required approvals of a state snapshot ({from} → {to})")
            }
            Self::BreakingChange { change } => write!(f, "the declaration that {change}"),
            Self::RestoredPolicyWait => {
                f.write_str("the wait of automatic rolls after the restore of an older backup")
            }
        }
    }
}
