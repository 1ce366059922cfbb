//! Reports problems with the nodes' data, and suggests the commands that repair them.
//!
//! | Condition | Source | What ends it |
//! |---|---|---|
//! | Data is *missing*: a copy still has it | The host's health sample | A restore, or an accepted loss |
//! | Data is *lost*: no operator accepted that | The node's row | `node acknowledge-loss` |
//! | A loss is *pending* | The host's health sample | The host's report, which makes it lost |
//! | A host refused a rollback | The host's health sample | A rollback with the flags that it needs |

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::CopyId;
use aegis_updates_model::data::status::{DataStatus, LossCause, LostData};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Sample};
use aegis_updates_model::plans::data_policy::{REPLICATED_WRITES, is_model_name};
use aegis_updates_model::plans::plan::{Direction, Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::{Binary, Kind};
use aegis_updates_model::plans::strategy::Strategy;

use super::remedy::Remedy;
use super::wait::{CLIENTS_SHUT_OUT, Help, Wait, WaitKind};
use super::wait_reasons::{DATA_LOSS_PENDING, DATA_LOST, DATABASE_DOWN, HOST_TROUBLE};
use super::{degraded, paused};
use crate::state_machine::commands::plan::roll_back_plan::targets;
use crate::state_machine::plan_start::{check_no_conflict, check_ready_to_start};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;

/// The code of the wait for a node that is out of rotation because it lacks data.
const DATA_MISSING: &str = "data_missing";
const RUNBOOK: &str = "docs/runbooks/missing-data.md";

/// Puts the waits for missing and lost data before all others. No plan or other wait hides them.
///
/// Only a database that is down precedes the losses. It is their likely cause, and no loss can be
/// repaired until it is back.
pub(super) fn add_waits(state: &State, view: &ClusterView, waits: &mut Vec<Wait>) {
    let nodes = || state.nodes.values();
    let missing = nodes().filter_map(|node| missing_wait(state, view, &node.name));
    let missing: Vec<Wait> = missing.collect();
    // These two describe the same condition, without a remedy.
    waits.retain(|wait| {
        !matches!(wait.code.as_str(), HOST_TROUBLE | "out_of_balancer")
            || missing.iter().all(|other| other.subject != wait.subject)
    });
    let mut with_losses = Vec::from_iter(nodes().filter(|node| !node.losses.is_empty()));
    with_losses.sort_by_key(|node| !node.losses.iter().any(LostData::is_certain));
    let lost = with_losses
        .iter()
        .filter_map(|node| lost_wait(state, view, node));
    let is_cause = |wait: &mut Wait| wait.code == DATABASE_DOWN && !with_losses.is_empty();
    let down = Vec::from_iter(waits.extract_if(.., is_cause));
    waits.splice(0..0, missing.into_iter().chain(down).chain(lost));
    for name in state.nodes.keys() {
        if let Some(sample) = sample(view, name)
            && let Some(cause) = sample.remarks.fence_cause
            && !waits.iter().any(|it| states_fence(it, name, sample))
        {
            // The plan's own wait has the commands.
            waits.push(Wait::transient(
                CLIENTS_SHUT_OUT,
                name,
                format!("{name}: {cause}"),
            ));
        }
    }
}

/// Returns whether a wait that `status` shows quotes the remark to which the host has added its fence.
/// That is the problem of a healthy database, and otherwise its health error.
fn states_fence(wait: &Wait, name: &NodeName, sample: &Sample) -> bool {
    let quotes_remark = match wait.code.as_str() {
        HOST_TROUBLE | DATA_MISSING => sample.healthy,
        DATABASE_DOWN => !sample.healthy,
        _ => false,
    };
    quotes_remark
        && wait.kind != WaitKind::Passing
        && wait.subject.as_deref() == Some(name.as_str())
}

/// Describes the losses that the hosts have not reported yet, so no operator can acknowledge them.
pub(super) fn pending_waits(view: &ClusterView) -> impl Iterator<Item = Wait> {
    view.hosts.keys().filter_map(|name| {
        let losses = &sample(view, name)?.remarks.data.pending_losses;
        let losses: Vec<String> = losses.iter().map(ToString::to_string).collect();
        (!losses.is_empty()).then(|| {
            let detail = format!("{name} may have lost data: {}", losses.join("; "));
            Wait::transient(DATA_LOSS_PENDING, name, detail)
                .then("the loss is recorded once the plan has ended, paused or begun its rollback")
        })
    })
}

/// Describes the node's unacknowledged losses, if it has any.
///
/// The restore of a possible loss comes last, because it would bring back records that clients may
/// have deleted.
pub(super) fn lost_wait(state: &State, view: &ClusterView, node: &Node) -> Option<Wait> {
    if node.losses.is_empty() {
        return None;
    }
    let name = &node.name;
    let (certain, possible): (Vec<_>, Vec<_>) = node.losses.iter().partition(|it| it.is_certain());
    let verb = match certain.is_empty() {
        true => "may have lost",
        false => "lost",
    };
    let losses = Vec::from_iter(certain.iter().chain(&possible).map(ToString::to_string));
    let mut detail = format!("{name} {verb} data: {}", losses.join("; "));
    let gaps = sample(view, name).map(|it| &it.remarks.data.table_gaps);
    if let Some(gaps) = gaps.filter(|it| !it.is_empty()) {
        detail += &format!("; {gaps}");
    }
    // More crashes have a wait of their own.
    if sample(view, name).is_some_and(|it| it.remarks.recent_crashes == 1) {
        detail += "; its database has crashed once in the last hour";
    }
    let certain = BTreeSet::from_iter(certain.iter().map(|it| it.model.as_str()));
    let possible = &BTreeSet::from_iter(possible.iter().map(|it| it.model.as_str())) - &certain;
    let restores = restore_help(state, view, name, &certain, "");
    let condition = " instead, if clients did not delete the records";
    let optional_restores = restore_help(state, view, name, &possible, condition);
    let when = match restores.is_empty() {
        true => review_advice(view, node),
        false => format!("after you have repaired or reviewed every loss (see {RUNBOOK})"),
    };
    let mut wait = Wait::needs_operator(DATA_LOST, name, detail);
    wait.help = restores;
    wait = wait.help(when, format!("aegis-updates node acknowledge-loss {name}"));
    wait.help.extend(optional_restores);
    Some(wait)
}

/// Returns what an operator does before acknowledging losses that need no restore.
fn review_advice(view: &ClusterView, node: &Node) -> String {
    let losses = || node.losses.iter();
    if let Some(step) = secrets_advice(view, node) {
        match losses().all(|it| it.model == "vault") {
            true => format!("{step}, then"),
            false => format!("{step} and review the other losses, then"),
        }
    } else if losses().all(|it| it.cause == LossCause::Restart) {
        // The previous binary does not read them from the files either (R12).
        "a rollback does not recover these records; write them again, then".to_owned()
    } else if losses().all(|it| it.model == REPLICATED_WRITES) {
        format!("compare and repair its tables (see {RUNBOOK}), then")
    } else if losses().any(LostData::is_certain) {
        format!("after you have reviewed the loss (see {RUNBOOK})")
    } else {
        format!("check whether your applications miss any records (see {RUNBOOK}), then")
    }
}

/// Returns how to repair the node's loss of secrets, if it has one.
fn secrets_advice(view: &ClusterView, node: &Node) -> Option<String> {
    let losses = Vec::from_iter(node.losses.iter().filter(|it| it.model == "vault"));
    if losses.is_empty() {
        return None;
    }
    let step = if losses.iter().any(|it| it.is_certain()) {
        "enter the lost secrets again"
    } else {
        "check the secrets that clients changed just before the restart"
    };
    let has_list = sample(view, &node.name).is_some_and(|it| it.remarks.data.lists_lost_secrets);
    Some(match has_list {
        true => format!("{step} (`aegis-updates doctor` on its host lists those that it knows)"),
        false => step.to_owned(),
    })
}

/// Suggests restoring those of the `lost` models that a crash has damaged, from the copies that
/// precede it. `condition` follows the purpose of each restore.
fn restore_help(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    lost: &BTreeSet<&str>,
    condition: &str,
) -> Vec<Help> {
    let restorable = sample(view, name).map(|it| &it.remarks.data.restorable);
    let mut models_by_copy: BTreeMap<&CopyId, Vec<&String>> = BTreeMap::new();
    for (model, copy) in restorable.into_iter().flatten() {
        if lost.contains(model.as_str()) {
            models_by_copy.entry(copy).or_default().push(model);
        }
    }
    let names = BTreeSet::from([name.clone()]);
    let plan = match check_no_conflict(state, Kind::Restart, &Strategy::default(), &names) {
        Err(Refusal::PlanLive { plan }) => state.plans.get(&plan),
        _ => None,
    };
    let mut help = Vec::from_iter(plan.filter(|_| !models_by_copy.is_empty()).map(end_first));
    // A restart is refused, or fails, while any of these is unhealthy.
    let is_failing = |name: &&NodeName| sample(view, name).is_some_and(|it| !it.healthy);
    let failing = Vec::from_iter(state.nodes.keys().filter(is_failing).map(NodeName::as_str));
    for (copy, models) in models_by_copy {
        let names = join_models(models.iter().copied(), " and ");
        let mut when =
            format!("to restore {names} from copy {copy}{condition}, losing the later changes");
        if !failing.is_empty() {
            when += &format!(
                ", once the database is healthy on {}",
                format_names(&failing)
            );
        }
        let mut restart = Remedy::restart(&[name.as_str()]).help(when);
        let models = join_models(models, ",");
        restart.command += &format!(" --restore-copy {copy} --accept-loss {models}");
        help.push(restart);
    }
    help
}

/// Suggests how to end the active plan, because a restore is a plan of its own.
fn end_first(plan: &Plan) -> Help {
    let when = |step: &str| format!("to restore a copy, first {step}");
    let id = plan.id;
    if plan.status.is_rolling_forward() && !plan.is_rollback_plan() {
        Help::new(
            when("end the plan"),
            format!("aegis-updates plan cancel {id}"),
        )
    } else if matches!(plan.status, Status::Paused { .. }) {
        paused::resume(plan).help(when("finish the rollback"))
    } else {
        Help::new(
            when("wait for the rollback"),
            format!("aegis-updates watch {id}"),
        )
    }
}

/// Describes the data that the node lacks, if any. It needs an operator unless a running plan is
/// about to restart the node.
fn missing_wait(state: &State, view: &ClusterView, name: &NodeName) -> Option<Wait> {
    let remarks = &sample(view, name)?.remarks;
    if remarks.data.missing.is_empty() {
        return None;
    }
    let detail = match &remarks.problem {
        Some(problem) => format!("{name}: {problem}"),
        None => {
            let models = join_models(&remarks.data.missing, ", ");
            format!("{name} is not ready because data is missing: {models}")
        }
    };
    let mut wait = Wait::needs_operator(DATA_MISSING, name, detail);
    let plan = state.active_plan_of(name);
    if let Some(plan) = plan.filter(|plan| will_restart(plan, name)) {
        wait.kind = WaitKind::Passing;
        return Some(wait.then(format!("{} restarts it and checks its data again", plan.id)));
    }
    wait.help.extend(match plan {
        Some(plan) => restore_with_active_plan(plan, name),
        None => restore_with_new_rollback(state, name),
    });
    wait.help.extend(accept_loss(state, view, name));
    Some(wait)
}

/// Returns whether the plan is running and has not finished with this node.
pub(super) fn will_restart(plan: &Plan, name: &NodeName) -> bool {
    let Some(progress) = plan.nodes.get(name) else {
        return false;
    };
    let is_rolling_back = plan.status == Status::RollingBack && plan.rolls_back(name);
    match progress.status {
        progress::Status::Pending
        | progress::Status::Staging
        | progress::Status::Staged
        | progress::Status::Updating { .. } => {
            (plan.is_advancing() && plan.kind != Kind::Drain)
                || (is_rolling_back && progress.permitted)
        }
        progress::Status::Updated
        | progress::Status::Failed { .. }
        | progress::Status::RollingBack { .. } => is_rolling_back,
        progress::Status::RolledBack
        | progress::Status::Skipped { .. }
        | progress::Status::NeedsOperator { .. } => false,
    }
}

/// Suggests rolling back the node's active plan, or resuming it if it is a paused rollback.
fn restore_with_active_plan(plan: &Plan, name: &NodeName) -> Option<Help> {
    if let Status::Paused { direction, .. } = plan.status
        && (direction == Direction::Back || plan.is_rollback_plan())
    {
        return Some(
            paused::resume(plan).help("to continue the rollback, which restores the data"),
        );
    }
    let progress = plan.nodes.get(name)?;
    let target = progress.rollback_target.as_ref()?;
    let is_accepted = plan.can_roll_back() && !plan.past_point_of_no_return;
    (is_accepted && progress.permitted).then(|| rollback_help(plan, target))
}

/// Suggests rolling back the newest update whose rollback would include the node, if it can start.
fn restore_with_new_rollback(state: &State, name: &NodeName) -> Option<Help> {
    let plans = state.plans_newest_first();
    let mut updates = plans.filter(|plan| plan.is_update() && plan.status.is_final());
    let (plan, targets) = updates.find_map(|plan| {
        plan.nodes.get(name).filter(|node| node.permitted)?;
        Some((plan, targets(state, plan)))
    })?;
    let names = targets.keys().cloned().collect();
    check_no_conflict(state, Kind::Rollback, &plan.strategy, &names).ok()?;
    check_ready_to_start(state, &names).ok()?;
    Some(rollback_help(plan, targets.get(name)?))
}

fn rollback_help(plan: &Plan, target: &Binary) -> Help {
    Remedy::Rollback(Some(plan.id)).help(format!("to restore the data on {}", target.version))
}

/// Suggests the restart that returns the node to rotation with the data that it has now.
fn accept_loss(state: &State, view: &ClusterView, name: &NodeName) -> Vec<Help> {
    // A plan cannot start unless it includes every node that an earlier plan left out of service.
    let plan_of = |name: &NodeName| state.active_plan_of(name).map(|plan| plan.id);
    let is_included = |node: &&Node| {
        let is_left_out = plan_of(&node.name).is_none_or(|id| Some(id) == plan_of(name));
        node.name == *name || (node.slot.is_some() && is_left_out)
    };
    let nodes = state.nodes.values().filter(is_included);
    let names: BTreeSet<NodeName> = nodes.map(|node| node.name.clone()).collect();
    if !degraded::can_start_plan(state, view) {
        return Vec::new();
    }
    let mut help = Vec::new();
    let conflict = check_no_conflict(state, Kind::Restart, &Strategy::default(), &names);
    if let Err(Refusal::PlanLive { plan }) = conflict {
        // The copy is only a test: a plan that is rolling back cannot be cancelled.
        let active = state.plans.get(&plan).cloned();
        if active.is_none_or(|mut active| active.cancelling || active.cancelled().is_err()) {
            return Vec::new();
        }
        help.push(Help::new(
            "to accept the loss, first",
            format!("aegis-updates plan cancel {plan}"),
        ));
    }
    let samples = names.iter().filter_map(|name| sample(view, name));
    let models = join_models(samples.flat_map(|it| &it.remarks.data.missing), ",");
    let names: Vec<&str> = names.iter().map(NodeName::as_str).collect();
    let order = if help.is_empty() { "" } else { "then, " };
    let when = format!("{order}to accept the loss and serve the remaining data");
    let mut restart = Remedy::restart(&names).help(when);
    restart.command += &format!(" --accept-loss {models}");
    help.push(restart);
    help
}

/// Adds to each suggested rollback the flags without which a host refused the last one. A rollback
/// that loses data is listed after the remedies that lose nothing.
pub(crate) fn add_rollback_flags(state: &State, view: &ClusterView, waits: &mut [Wait]) {
    let hosts = view.hosts.iter();
    let statuses: Vec<(&NodeName, &DataStatus)> = hosts
        .filter_map(|(name, host)| Some((name, &host.fresh_sample()?.remarks.data)))
        .collect();
    let models = || statuses.iter().flat_map(|(_, data)| &data.rollback_loses);
    let (mut flags, mut cost) = (String::new(), String::new());
    let is_unrehearsed = statuses
        .iter()
        .any(|(_, it)| it.rollback_needs_skip_rehearsal);
    if is_unrehearsed {
        flags += " --skip-rehearsal";
        cost += ", without a rehearsal";
    }
    let needs_login = statuses.iter().any(|(_, data)| {
        data.rollback_loses.contains("vault") && data.rollback_needs_login == Some(true)
    });
    let loses_data = models().next().is_some();
    if loses_data {
        let nodes = statuses
            .iter()
            .filter(|(_, it)| !it.rollback_loses.is_empty());
        let nodes: Vec<&str> = nodes.map(|(name, _)| name.as_str()).collect();
        // Without a rehearsal, no host can tell what it must restore, so all restore the named models.
        let narrowing = match !is_unrehearsed && nodes.len() < state.nodes.len() {
            true => format!(" --accept-loss-on {}", nodes.join(",")),
            false => String::new(),
        };
        let nodes = match is_unrehearsed {
            true => "every node".to_owned(),
            false => nodes.join(", "),
        };
        let is_emptied = |model: &&String| {
            needs_login && *model == "vault"
                || statuses
                    .iter()
                    .any(|(_, it)| it.rollback_empties.contains(*model))
        };
        let (emptied, changed) = models().partition(is_emptied);
        let lost = describe_cost(emptied, changed);
        flags += &format!(" --accept-loss {}{narrowing}", join_models(models(), ","));
        cost += &format!(", losing {lost} on {nodes}");
    }
    for wait in waits {
        // The other remedy for missing data also loses data, and its steps must stay in order.
        if loses_data && wait.code != DATA_MISSING {
            wait.help.sort_by_key(|help| {
                matches!(help.remedy, Some(Remedy::Rollback(_) | Remedy::Restore(_)))
            });
        }
        for mut help in std::mem::take(&mut wait.help) {
            if let Some(Remedy::Rollback(plan)) = help.remedy {
                if needs_login {
                    let when =
                        "to roll back once the database accepts the daemon's login and address";
                    wait.help.push(Remedy::Rollback(plan).help(when));
                }
                help.command += &flags;
                help.when += &cost;
            }
            wait.help.push(help);
        }
    }
}

/// Describes the loss of whole models, and of the changes to others.
fn describe_cost(emptied: Vec<&String>, changed: Vec<&String>) -> String {
    let (vault, emptied): (Vec<_>, Vec<_>) = emptied.into_iter().partition(|it| *it == "vault");
    let describe = |what: &str, models: Vec<&String>| {
        (!models.is_empty()).then(|| format!("{what} {}", join_models(models, " and ")))
    };
    let parts = [
        (!vault.is_empty()).then(|| "all secrets".to_owned()),
        describe("all records of", emptied),
        describe("changes to", changed),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(" and ")
}

/// Names the nodes that keep a suggested rollback from starting: an earlier plan has left them out
/// of service, and the rollback does not cover them.
pub(super) fn name_rollback_blockers(state: &State, waits: &mut [Wait]) {
    for help in waits.iter_mut().flat_map(|wait| &mut wait.help) {
        let Some(Remedy::Rollback(Some(id))) = help.remedy else {
            continue;
        };
        let is_left_out =
            |it: &&Node| it.slot.is_some() && state.active_plan_of(&it.name).is_none();
        let mut blockers = Vec::from_iter(state.nodes.values().filter(is_left_out));
        let plan = state.plans.get(&id).filter(|it| it.status.is_final());
        let Some(plan) = plan.filter(|_| !blockers.is_empty()) else {
            continue;
        };
        let covered = targets(state, plan);
        blockers.retain(|node| !covered.contains_key(&node.name));
        let names = Vec::from_iter(blockers.iter().map(|node| node.name.as_str()));
        if !names.is_empty() {
            help.when += &format!(
                ", after you have returned {} to service",
                format_names(&names)
            );
        }
    }
}

/// Joins the distinct names. They come from hosts and end up in commands that an operator pastes
/// into a shell, so a malformed name becomes a placeholder.
pub(super) fn join_models<'a>(
    models: impl IntoIterator<Item = &'a String>,
    separator: &str,
) -> String {
    let checked = |model: &'a String| {
        if is_model_name(model) {
            model.as_str()
        } else {
            "MODEL"
        }
    };
    let models: BTreeSet<&str> = models.into_iter().map(checked).collect();
    Vec::from_iter(models).join(separator)
}

fn sample<'a>(view: &'a ClusterView, name: &NodeName) -> Option<&'a Sample> {
    view.fresh_sample(name)
}
