//! Names the restrictions that a command is about to remove (R27).

use std::io::{self, IsTerminal as _};

use aegis_updates_api::policies::{ActivationPolicy, PolicyResponse};
use aegis_updates_api::scopes::{self, Scopes};
use aegis_updates_cluster::restrictions::{Restriction, lifted_from_policy};
use aegis_updates_cluster::state_machine::commands::ScheduleRolls;
use aegis_updates_model::scopes::Scope;

use crate::confirm;
use crate::exit::Failure;
use crate::output::term::note;
use crate::session::Session;

pub(crate) fn warn(lifted: &[Restriction]) {
    for restriction in lifted {
        note!("warning: this removes a restriction: {restriction}");
    }
}

/// Warns about each restriction, prints `hint`, and asks in a terminal. A script continues, because
/// scripts rely on replacing a whole value.
pub(crate) fn confirm(
    session: &Session,
    lifted: &[Restriction],
    hint: Option<&str>,
) -> Result<(), Failure> {
    if lifted.is_empty() {
        return Ok(());
    }
    warn(lifted);
    if let Some(hint) = hint {
        note!("{hint}");
    }
    if io::stdin().is_terminal() && io::stderr().is_terminal() {
        confirm::yes_no(session, "Continue?")?;
    }
    Ok(())
}

/// Confirms the cohorts that `policy` omits. The window needs no confirmation, because `--window`
/// is required.
pub(crate) async fn confirm_policy(
    session: &Session,
    policy: &ActivationPolicy,
) -> Result<(), Failure> {
    let PolicyResponse { activation, .. } = session.client.policies().await?;
    let without_window = |policy: &ActivationPolicy| ScheduleRolls {
        window: None,
        cohorts: policy.cohorts.clone(),
    };
    let lifted = lifted_from_policy(&without_window(&activation), &without_window(policy));
    let hint = "`policy set` replaces the whole policy; to keep a cohort, repeat it with --cohort";
    confirm(session, &lifted, Some(hint))
}

/// Returns the cluster's scopes.
pub(crate) async fn fetch_scopes(session: &Session) -> Result<Vec<scopes::Scope>, Failure> {
    let Scopes { scopes, .. } = session.client.scopes().await?;
    Ok(scopes)
}

/// Returns a scope as the cluster stores it, with the nodes that have left the cluster.
pub(crate) fn stored(scope: &scopes::Scope) -> Scope {
    Scope {
        name: scope.name.clone(),
        nodes: &scope.nodes | &scope.removed_nodes,
        approvers: scope.approvers.clone(),
        rollback: scope.rollback,
    }
}
