//! Judges the outcome of a late failure by the model's true state, and types the printed advice.

use aegis_updates_cluster::advice::wait::Wait;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::data::database::{Rows, STORED_MODELS, VAULT};
use aegis_updates_testbed::simulation::world::World;

use super::{Case, Failure, Moment, Violation, plan, wait_until};
use crate::operator_recovery::{explain_on_leader, run_command};

pub(super) fn check(world: &mut World, case: &Case) -> Result<(), Violation> {
    if case.moment == Moment::AfterPlan {
        check_rollback_after_plan(world, case)?;
    } else {
        check_crashes_are_named(world, case)?;
        if case.failure != Failure::CrashesOnce {
            check_rollback(world, case)?;
        }
    }
    match case.tears {
        Some(model) if !case.torn_rows.is_empty() => check_torn_file(world, case, model),
        _ => Ok(()),
    }
}

fn require(holds: bool, rule: &'static str, why: impl FnOnce() -> String) -> Result<(), Violation> {
    holds.then_some(()).ok_or_else(|| (rule, why()))
}

fn status(world: &mut World) -> Result<Vec<Wait>, Violation> {
    explain_on_leader(world).map_err(|why| ("R8", why))
}

fn type_command(world: &mut World, command: &str) -> Result<(), Violation> {
    run_command(world, command).map_err(|why| ("R8", why))
}

fn check_crashes_are_named(world: &mut World, case: &Case) -> Result<(), Violation> {
    if case.failure == Failure::Hangs {
        return Ok(());
    }
    let name = world.members[case.victim].name.clone();
    let is_recorded = plan(world).nodes[&name].has_unsaved_exit;
    require(is_recorded, "R24", || {
        "the data counts as checked after a crash".to_owned()
    })?;
    let waits = status(world)?;
    let is_named =
        |it: &Wait| it.detail.starts_with(name.as_str()) && it.detail.contains(" crashed ");
    require(waits.iter().any(is_named), "R24", || {
        format!("no crash is named: {waits:?}")
    })
}

/// A node that keeps crashing is never OK. The operator then rolls back, which must delete no copy that
/// `check_torn_file` needs.
fn check_rollback_after_plan(world: &mut World, case: &Case) -> Result<(), Violation> {
    let name = world.members[case.victim].name.clone();
    let waits = status(world)?;
    let is_named = |it: &Wait| it.detail.contains(name.as_str()) && it.detail.contains(" crashed ");
    let is_shown = case.failure == Failure::CrashesOnce || waits.iter().any(is_named);
    require(is_shown, "R31", || {
        format!("the repeated crashes are not named: {waits:?}")
    })?;
    type_command(world, &format!("aegis-updates rollback {}", plan(world).id))?;
    wait_until(world, "the end of the rollback", |it| {
        it.oracle.state.plans.len() > 1 && it.oracle.state.active_plan().is_none()
    })
}

/// The node is back on its previous binary, or `status` begins with its failure and a command that works.
fn check_rollback(world: &mut World, case: &Case) -> Result<(), Violation> {
    let host = &world.members[case.victim].host;
    let may_wait = case.is_paused_by_operator()
        || world.config.strategy.on_node_failure == OnNodeFailure::Pause;
    if host.model.installed != case.release {
        require(!may_wait, "R23", || "a pause did not hold".to_owned())?;
        return require(host.serves(world.now), "R23", || {
            "the node does not serve".to_owned()
        });
    }
    let refused = host.data.records.status().rollback_loses;
    let has_stored_loss = !host.data.is_in_memory && refused.iter().any(|it| it != VAULT);
    let holds_memory = case.failure == Failure::Hangs && !refused.is_empty();
    require(may_wait || has_stored_loss || holds_memory, "R23", || {
        format!("the node stays on the failing release; refused: {refused:?}")
    })?;
    let name = world.members[case.victim].name.clone();
    // Clients keep filling models, and each refusal adds those that it finds to the command.
    for refusals in 0..STORED_MODELS.len() + 2 {
        if refusals == 2 {
            world
                .coverage
                .record_situation("the printed rollback is refused twice");
        }
        let waits = status(world)?;
        let first = waits.first().filter(|it| it.code == "not_rolled_back");
        let first = first.filter(|it| it.detail.starts_with(name.as_str()));
        let help = first.and_then(|it| it.help.first());
        let help = help.ok_or((
            "R23",
            format!("status does not begin with the failure: {waits:?}"),
        ))?;
        type_command(world, &help.command)?;
        // The crashes have ended, so the node must not have time to recover.
        world.run_until(5_000, |it| is_back(it, case));
        world.run_until(15_000, |it| {
            is_back(it, case) || it.oracle.state.active_plan().is_none()
        });
        if is_back(world, case) {
            return check_secrets(world, case);
        }
    }
    Err(("R8", "the printed rollback does not work".to_owned()))
}

fn is_back(world: &World, case: &Case) -> bool {
    let host = &world.members[case.victim].host;
    let is_old = host.model.running_digest() == Some(world.config.initial_binary);
    is_old && host.data.records.restart().is_none()
}

/// Accepting the loss of a hung process's changes keeps the secrets of its last export.
fn check_secrets(world: &World, case: &Case) -> Result<(), Violation> {
    let data = &world.members[case.victim].host.data;
    // A process that responds is exported again, with the changes of its clients.
    let is_exempt = case.failure != Failure::Hangs;
    let mut exported = case.exported.keys();
    let are_kept = exported.all(|key| data.memory[VAULT].contains_key(key));
    require(is_exempt || are_kept, "R23", || {
        "the exported secrets are gone".to_owned()
    })
}

fn has_torn_rows(rows: Option<&Rows>, case: &Case) -> bool {
    let mut torn = case.torn_rows.keys();
    rows.is_some_and(|rows| torn.all(|key| rows.contains_key(key)))
}

/// A copy keeps the records of a torn file, their loss is reported, and the printed command restores them.
fn check_torn_file(world: &mut World, case: &Case, model: &'static str) -> Result<(), Violation> {
    let member = &world.members[case.victim];
    let mut copies = member.host.data.copies.values();
    let is_copied = copies.any(|it| has_torn_rows(it.files.get(model).map(|it| &it.rows), case));
    require(is_copied, "R24", || {
        format!("no copy holds the {model} any more")
    })?;
    let name = member.name.clone();
    let losses = &world.oracle.state.nodes[&name].losses;
    let is_reported = losses.iter().any(|it| it.model == model);
    require(is_reported, "R24", || {
        format!("the loss of {model} is not reported")
    })?;
    let is_restored =
        |it: &World| has_torn_rows(it.members[case.victim].host.data.memory.get(model), case);
    // A rollback restores the model if the previous binary cannot read it.
    if is_restored(world) {
        world
            .coverage
            .record_situation("a rollback restores a torn file");
        return Ok(());
    }
    wait_until(world, "the end of a rollback", |it| {
        let active = it.oracle.state.active_plan();
        active.is_none_or(|plan| plan.status.is_rolling_forward() && !plan.is_rollback_plan())
    })?;
    let waits = status(world)?;
    let is_loss =
        |it: &&Wait| it.code == "data_lost" && it.subject.as_deref() == Some(name.as_str());
    let help = waits.iter().find(is_loss).map(|it| it.help.clone());
    let steps = help.into_iter().flatten();
    for step in steps.filter(|it| it.when.starts_with("to restore")) {
        if step.when.contains("once the database is healthy") {
            // A database in a crash loop counts as healthy only after it has stayed up for a minute.
            world.run_until(65_000, |_| false);
        }
        type_command(world, &step.command)?;
        if step.command.contains("--restore-copy") && world.run_until(90_000, is_restored) {
            return Ok(());
        }
        world.run_until(60_000, |it| it.oracle.state.active_plan().is_none());
    }
    Err((
        "R24",
        format!("no printed command restores the {model}: {waits:?}"),
    ))
}
