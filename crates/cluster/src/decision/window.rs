//! Keeps a node's update from starting if its forecast does not fit into the update window.
//!
//! `state_machine::hold_gates` checks the window on every member, and assumes a typical restart. Only
//! the leader has the hosts' forecasts, because they arrive in health samples.

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Remarks};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::window::Window;
use aegis_updates_model::plans::{balancer_waits, estimate};

use crate::state_machine::state::State;

const TOO_SHORT: &str = "is too short for that";

/// Blocks `node` if its update would end after the window has closed. Passes while the window is
/// closed, which the replicated check reports.
pub(super) fn check_forecast(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
) -> Result<(), BlockedGate> {
    let window = plan.strategy.window.as_ref();
    let Some(window) = window.filter(|_| !plan.overridden.contains(&Gate::Window)) else {
        return Ok(());
    };
    check_node(state, view, plan, window, &node.name)?;
    // A hard fork restarts its nodes together, so none may start unless all of them fit.
    for (name, progress) in plan.nodes.iter().filter(|_| plan.strategy.hard_fork) {
        if progress.status == Status::Staged {
            check_node(state, view, plan, window, name)?;
        }
    }
    Ok(())
}

/// Blocks a plan if the whole window is too short for one of its remaining nodes, whatever the time.
pub fn check_length(view: &ClusterView, plan: &Plan) -> Result<(), BlockedGate> {
    let window = plan.strategy.window.as_ref();
    let Some(window) = window.filter(|_| !plan.overridden.contains(&Gate::Window)) else {
        return Ok(());
    };
    for (name, progress) in &plan.nodes {
        if matches!(
            progress.status,
            Status::Pending | Status::Staging | Status::Staged
        ) && let Some(sample) = view.fresh_sample(name)
            && sample.remarks.restart_ms.is_some()
            && let needed_ms = needed_ms(plan, &sample.remarks)
            && needed_ms > window.length_ms()
        {
            return Err(blockage(name, needed_ms, window, TOO_SHORT));
        }
    }
    Ok(())
}

fn check_node(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    window: &Window,
    name: &NodeName,
) -> Result<(), BlockedGate> {
    let now = state.head.clock.wall_ms;
    let Some((left_ms, sample)) = window.left_ms(now).zip(view.fresh_sample(name)) else {
        return Ok(());
    };
    // The report that ends the staging can arrive before the first sample with the forecast.
    if sample.remarks.rehearsing {
        let detail = format!("{name} has not reported how long its restart takes");
        return Err(BlockedGate::new(Gate::Window, detail));
    }
    let needed_ms = needed_ms(plan, &sample.remarks);
    if needed_ms <= left_ms {
        return Ok(());
    }
    let shortfall = if needed_ms > window.length_ms() {
        TOO_SHORT.to_owned()
    } else {
        format!(
            "closes in {}; it reopens in {}",
            format_duration(left_ms),
            format_duration(window.begins_in_ms(now))
        )
    };
    Err(blockage(name, needed_ms, window, &shortfall))
}

fn needed_ms(plan: &Plan, remarks: &Remarks) -> u64 {
    let optional = balancer_waits::optional(plan);
    estimate::duration(&[remarks.pace()], 1, &plan.strategy.deadlines, &optional).0
}

fn blockage(name: &NodeName, needed_ms: u64, window: &Window, shortfall: &str) -> BlockedGate {
    let detail = format!(
        "the update of {name} takes about {} according to its rehearsal, and the update window {} {shortfall}",
        format_duration(needed_ms),
        window.describe()
    );
    BlockedGate::new(Gate::Window, detail)
}
