//! The steps of a history and their outcomes, in terms that use no type of the product.

use std::collections::{BTreeMap, BTreeSet};

/// Release 3 is version 1.3.0. Every node starts on release 0, which is not signed.
pub type Version = u64;
/// Node 2 is `n2`.
pub type Node = u64;
pub type Name = &'static str;

pub const NODES: [Node; 3] = [1, 2, 3];
pub const APPROVERS: [Name; 2] = ["anna", "ben"];
pub const SCOPES: [Name; 2] = ["core", "edge"];
pub const COHORTS: [Name; 2] = ["early", "beta"];
pub const WINDOWS: [Window; 3] = [Window::Always, Window::Morning, Window::Afternoon];

/// What the publisher has signed for a release.
#[derive(Debug, Clone, Default)]
pub struct Release {
    pub hard_fork: bool,
    pub changes_format: bool,
    pub cohort: Option<Name>,
    /// In hours since the midnight at which the history starts.
    pub not_before: Option<u64>,
    pub revoked: bool,
    pub superseded_by: Option<Version>,
}

#[derive(Debug, Clone, Default)]
pub struct Scope {
    pub nodes: BTreeSet<Node>,
    pub approvers: BTreeSet<Name>,
    pub rollback: Option<RollbackPolicy>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RollbackPolicy {
    Automatic,
    Manual,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Window {
    Always,
    Morning,
    Afternoon,
}

/// An update: what an operator requests, or what a plan does.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Roll {
    pub version: Version,
    pub nodes: BTreeSet<Node>,
    pub hard_fork: bool,
    pub back_up_data: bool,
    pub allow_downgrade: bool,
}

#[derive(Debug, Clone)]
pub enum Step {
    Publish(Version, Release),
    Revoke(Version),
    Supersede {
        version: Version,
        by: Version,
    },
    SetScope(Name, Scope),
    AddNode(Name, Node),
    RemoveNode(Name, Node),
    RemoveScope(Name),
    SetPolicy(Option<Window>, BTreeSet<Name>),
    SetApprovals(usize),
    Quarantine(Version),
    Unquarantine(Version),
    /// Creates the pending plan. A history has at most one at a time.
    Create(Roll),
    Approve(Name),
    Execute,
    Cancel,
    /// Rolls back the newest update.
    RollBack,
    /// Lets the leader start one automatic plan.
    Decide,
    WaitHours(u64),
    /// An older backup does not record the attempted releases.
    BackUp {
        is_older: bool,
    },
    /// Replaces the cluster with a new one, which gets its own settings and then the backup with
    /// this index. The nodes keep their binaries.
    Restore {
        backup: usize,
        own_approvals: usize,
        own_scope: Option<(Name, Scope)>,
    },
}

/// A restriction that the cluster stores. It may disappear only with a journal record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    ScopeApprover(Name, Node, Name),
    ScopeRollback(Name, Node, RollbackPolicy),
    /// A cluster that requires two approvals has both `Approval(1)` and `Approval(2)`.
    Approval(usize),
    Window(Window),
    Cohort(Name),
    Quarantine(Version),
    /// Automatic rolls wait, because an older backup was restored.
    UnconfirmedPolicy,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Started {
    Update(Roll, Option<RollbackPolicy>),
    Rollback {
        targets: BTreeMap<Node, Version>,
        hard_fork: bool,
    },
}

/// What the product did in one step. A plan that starts also ends in that step.
#[derive(Debug, Clone, Default)]
pub struct Outcome {
    pub refusal: Option<String>,
    pub started: Option<Started>,
    /// The restrictions that the step's journal records name as lifted.
    pub lifted: BTreeSet<Setting>,
    /// The restrictions in the cluster state after the step.
    pub stored: BTreeSet<Setting>,
}
