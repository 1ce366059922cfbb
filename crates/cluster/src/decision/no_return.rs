//! Detects the point of no return that a database reports, such as a rise of etcd's cluster version.

use aegis_updates_model::fleet::group::check_version;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::version::{is_below, is_older};

use crate::state_machine::commands::{Command, RecordNoReturn};
use crate::state_machine::state::State;

/// Returns the command for an update whose rollback target can no longer run in the database's group.
pub(crate) fn next(state: &State, view: &ClusterView) -> Option<Command> {
    view.groups().find_map(|(name, group)| {
        let min_version = group.min_version.as_ref()?.as_ref().ok()?;
        let running = view.fresh_sample(name)?.digest?;
        let has_passed = |plan: &&Plan| {
            let release = plan.release.as_ref();
            let changed = plan.nodes.values().filter(|it| it.permitted);
            let mut targets = changed.filter_map(|it| it.rollback_target.as_ref());
            RecordNoReturn::applies_to(plan)
                && release
                    .is_some_and(|it| it.sha256 == running && !is_older(&it.version, min_version))
                && targets.any(|target| is_below(&target.version, min_version))
        };
        let plan = state.plans.values().rev().find(has_passed)?.id;
        Some(
            RecordNoReturn {
                plan,
                node: name.clone(),
            }
            .into(),
        )
    })
}

/// Blocks a rollback to a version that any member reports as too old. The host checks this too, but
/// cannot while its own database is down.
pub(crate) fn check_rollback(view: &ClusterView, node: &Node) -> Result<(), BlockedGate> {
    let intent = node
        .intent
        .as_ref()
        .filter(|it| it.backup_to_restore.is_none());
    let Some(Goal::Rollback { target, .. }) = intent.map(|it| &it.goal) else {
        return Ok(());
    };
    let mut limits = view
        .groups()
        .filter_map(|(_, group)| group.min_version.as_ref()?.as_ref().ok());
    let result = limits.try_for_each(|min_version| check_version(&target.version, min_version));
    result.map_err(|detail| BlockedGate::new(Gate::SafeToStop, detail))
}
