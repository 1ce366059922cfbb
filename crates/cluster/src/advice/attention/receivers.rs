//! Names the voters that lack a notification receiver that other hosts have.
//!
//! Only the leader sends notifications, and each host has its own `[notify]` table. While such a voter
//! leads, that receiver gets nothing.

use std::collections::BTreeSet;

use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;

use crate::advice::wait_reasons::{Wait, WaitKind};
use crate::state_machine::state::State;

pub(super) fn waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let receivers_of = |node: &Node| view.fresh_sample(&node.name)?.remarks.receivers.as_ref();
    let configured = state.nodes.values().filter_map(receivers_of);
    let all: BTreeSet<&String> = configured.flatten().collect();
    let is_voter = |node: &&Node| state.head.membership.voters.contains(&node.member);
    let wait = |node: &Node| {
        let own = receivers_of(node)?;
        let missing = all.iter().filter(|it| !own.contains(it));
        let missing = Vec::from_iter(missing.map(|it| it.as_str()));
        if missing.is_empty() {
            return None;
        }
        let name = &node.name;
        let missing = format_names(&missing);
        let detail = format!(
            "{name} lacks notification receivers that other hosts have ({missing}), so they get \
             nothing while it is the leader"
        );
        let subject = Some(name.to_string());
        let wait = Wait::new(WaitKind::Offer, "receivers_missing", subject, detail);
        Some(wait.then("copy the `[notify]` table to its configuration, and restart its daemon"))
    };
    let voters = state.nodes.values().filter(is_voter);
    voters.filter_map(wait).collect()
}
