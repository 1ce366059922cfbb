//! Reports scopes that have outlived their nodes.

use aegis_updates_model::base::text::format_names;
use aegis_updates_model::scopes::Scope;

use super::wait::{Wait, WaitKind};
use crate::state_machine::state::State;

/// Returns a notice for each scope whose nodes were all removed. Its approvers still apply, because
/// only an operator may lift them (R27).
pub(super) fn waits(state: &State) -> impl Iterator<Item = Wait> {
    let is_empty = |scope: &&Scope| !scope.nodes.iter().any(|it| state.nodes.contains_key(it));
    state.scopes.values().filter(is_empty).map(|scope| {
        let name = &scope.name;
        let mut detail = format!("every node of scope {name} was removed");
        if !scope.approvers.is_empty() {
            let approvers = Vec::from_iter(scope.approvers.iter().map(String::as_str));
            detail += &format!(
                ", but a plan for the whole cluster still needs the approval of {}",
                format_names(&approvers)
            );
        }
        Wait::new(WaitKind::Offer, "empty_scope", None, detail).help(
            "to delete the scope and its restrictions, unless a node will join again",
            format!("aegis-updates scope remove {name}"),
        )
    })
}
