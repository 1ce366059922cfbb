//! Translates between the terms of a history and the product's state and journal.

use std::collections::BTreeSet;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::restrictions::Restriction;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::test_log::name;
use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::plans::window;
use aegis_updates_model::scopes::{self, RollbackPreference};

use super::history::{
    APPROVERS, COHORTS, NODES, Name, Node, RollbackPolicy, SCOPES, Scope, Setting, WINDOWS, Window,
};
use super::publisher::version_of;

/// Returns the restrictions in the cluster state.
pub fn stored(state: &State) -> BTreeSet<Setting> {
    let mut settings = BTreeSet::new();
    for scope in state.scopes.values() {
        for approver in &scope.approvers {
            settings.extend(scope_approver(&scope.name, &scope.nodes, approver));
        }
        if let Some(rollback) = scope.rollback {
            settings.extend(scope_rollback(&scope.name, &scope.nodes, rollback));
        }
    }
    let approvals = state.head.cluster.as_ref().unwrap().settings.approvals;
    settings.extend((1..=approvals).map(Setting::Approval));
    for repository in state.repositories.values() {
        settings.extend(repository.window.as_ref().map(window_setting));
        let cohorts = repository.cohorts.iter();
        settings.extend(cohorts.map(|it| Setting::Cohort(find(COHORTS, it))));
    }
    let quarantined = state.quarantine.values().filter(|it| !it.is_revoked());
    settings.extend(quarantined.map(|it| Setting::Quarantine(version_of(&it.version))));
    if state.head.is_policy_unconfirmed {
        settings.insert(Setting::UnconfirmedPolicy);
    }
    settings
}

/// Returns the restrictions that a journal record names as lifted.
pub fn lifted(fact: &Fact) -> Vec<Setting> {
    let restriction = match fact {
        Fact::RestrictionLifted { restriction } => restriction,
        Fact::QuarantineLifted { version, .. } => {
            return vec![Setting::Quarantine(version_of(version))];
        }
        _ => return Vec::new(),
    };
    match restriction {
        Restriction::ScopeApprover {
            scope,
            approver,
            nodes,
        } => scope_approver(scope, nodes, approver),
        Restriction::ScopeRollback {
            scope,
            rollback,
            nodes,
        } => scope_rollback(scope, nodes, *rollback),
        Restriction::Window { window } => vec![window_setting(window)],
        Restriction::Cohort { cohort } => vec![Setting::Cohort(find(COHORTS, cohort))],
        Restriction::Approvals { from, to } => (to + 1..=*from).map(Setting::Approval).collect(),
        Restriction::RestoredPolicyWait => vec![Setting::UnconfirmedPolicy],
        other => panic!("no step lifts {other:?}"),
    }
}

pub fn to_scope(scope_name: Name, scope: &Scope) -> scopes::Scope {
    scopes::Scope {
        name: scope_name.parse().unwrap(),
        nodes: scope.nodes.iter().copied().map(name).collect(),
        approvers: scope.approvers.iter().map(ToString::to_string).collect(),
        rollback: scope.rollback.map(|policy| match policy {
            RollbackPolicy::Automatic => RollbackPreference::Automatic,
            RollbackPolicy::Manual => RollbackPreference::Manual,
        }),
    }
}

pub fn to_window(window: Window) -> window::Window {
    let text = match window {
        Window::Always => "daily 00:00-00:00",
        Window::Morning => "daily 00:00-12:00",
        Window::Afternoon => "daily 12:00-00:00",
    };
    text.parse().unwrap()
}

pub fn node_of(node: &NodeName) -> Node {
    NODES.into_iter().find(|it| name(*it) == *node).unwrap()
}

fn scope_approver(scope: &ScopeName, nodes: &BTreeSet<NodeName>, approver: &str) -> Vec<Setting> {
    let scope = find(SCOPES, scope.as_str());
    let approver = find(APPROVERS, approver);
    let setting = |node| Setting::ScopeApprover(scope, node_of(node), approver);
    nodes.iter().map(setting).collect()
}

fn scope_rollback(
    scope: &ScopeName,
    nodes: &BTreeSet<NodeName>,
    rollback: RollbackPreference,
) -> Vec<Setting> {
    let scope = find(SCOPES, scope.as_str());
    let policy = match rollback {
        RollbackPreference::Automatic => RollbackPolicy::Automatic,
        RollbackPreference::Manual => RollbackPolicy::Manual,
    };
    let setting = |node| Setting::ScopeRollback(scope, node_of(node), policy);
    nodes.iter().map(setting).collect()
}

fn window_setting(window: &window::Window) -> Setting {
    let found = WINDOWS.into_iter().find(|it| to_window(*it) == *window);
    Setting::Window(found.unwrap())
}

fn find(names: [Name; 2], text: &str) -> Name {
    names.into_iter().find(|it| *it == text).unwrap()
}
