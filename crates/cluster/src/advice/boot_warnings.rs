//! Reports the databases that a reboot may leave down.

use std::collections::BTreeMap;

use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::view::ClusterView;

use super::wait_reasons::{Wait, WaitKind};
use crate::state_machine::state::State;

/// Returns one wait for all nodes with the same warning. They do not need attention, because an
/// operator may start the databases in another way.
pub(super) fn waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    // A plan repairs the saved list when it starts a node, and saving it meanwhile could record a stopped one.
    for name in state.nodes.keys().filter(|_| state.active_plan().is_none()) {
        let sample = view.fresh_sample(name);
        if let Some(warning) = sample.and_then(|it| it.remarks.boot_warning.as_deref()) {
            nodes.entry(warning).or_default().push(name.as_str());
        }
    }
    let to_wait = |(warning, names): (&str, Vec<&str>)| {
        let detail = format!("{}: {warning}", format_names(&names));
        Wait::new(WaitKind::Offer, "not_started_at_boot", None, detail)
    };
    nodes.into_iter().map(to_wait).collect()
}
