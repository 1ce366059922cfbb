//! Chooses what a host does about its database's runs between planned restarts (R31).
//!
//! A *run* is one process of the database. The host asks `due_steps` every second, and as soon as a run
//! exits. `procedure::follow_up` carries out each step. No step stops or starts the database.

use aegis_updates_model::base::digest::Digest;

use super::carry_step::{CarryFacts, CarryStep, PlanActivity, next_carry_step};
use crate::data::records::Records;

/// What the host knows without a request to the database or its process manager.
#[derive(Debug, Clone, Copy)]
pub struct Facts {
    pub plan: PlanActivity,
    /// A plan has left the node unhealthy.
    pub is_node_failing: bool,
    /// The run that `Records::crash_watch` follows has not exited.
    pub is_run_alive: bool,
    /// The host knows which files belong to which model. Without that, it follows a run only in a plan.
    pub knows_files: bool,
    /// The database was started with peers, which may replicate their SQL writes to it.
    pub has_peers: bool,
    /// `None` unless the last probe found a healthy database.
    pub serving: Option<Binaries>,
    /// `None` if the database holds nothing only in memory.
    pub carry: Option<CarryFacts>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Binaries {
    pub running: Digest,
    pub installed: Digest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowUp {
    /// The run has exited. Look for torn files, before the next run overwrites them.
    InspectFiles,
    /// Compare the next run with the last reading. While `is_plan_open`, a count that fails for any
    /// reason is repeated.
    CompareRun { is_plan_open: bool },
    /// The plan that restarted the node has ended. Delete a copy that stayed only for that plan.
    EndPlan { keeps_following: bool },
    /// Begin to follow a run that no plan has verified.
    BeginFollowing,
    /// Count the run again, so that its exit is judged by a recent reading. The host repeats this rarely.
    RefreshReading,
    /// Compare the SQL tables with the peers'. After an outage, a new gap is a loss. Otherwise the host
    /// repeats this at intervals, to know which tables are level.
    CompareTables,
    /// Export, import or record what the database holds only in memory.
    Carry { step: CarryStep, needs_export: bool },
    /// Check that a binary which was installed outside a plan reads the data.
    CheckReplacement { installed: Digest },
}

/// Returns the steps that are due, the most urgent first. Each is independent of the others, so one
/// that keeps failing delays none.
pub fn due_steps(records: &Records, facts: &Facts) -> Vec<FollowUp> {
    // A planned restart checks the data itself.
    if records.restart().is_some() {
        return Vec::new();
    }
    let has_exited = records.crash_watch().is_some() && !facts.is_run_alive;
    let steps = [
        has_exited.then_some(FollowUp::InspectFiles),
        // Clients lack their secrets until the import, so it precedes every count.
        carry_step(records, facts),
        run_step(records, facts),
        replacement_step(records, facts),
        tables_step(records, facts),
    ];
    steps.into_iter().flatten().collect()
}

fn run_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let is_plan_open = facts.plan != PlanActivity::Idle || facts.is_node_failing;
    let is_serving = facts.serving.is_some();
    let Some(watch) = records.crash_watch() else {
        let can_follow = is_serving && facts.knows_files && !records.is_uncountable();
        return (can_follow && !is_plan_open).then_some(FollowUp::BeginFollowing);
    };
    if !facts.is_run_alive {
        is_serving.then_some(FollowUp::CompareRun { is_plan_open })
    } else if is_plan_open {
        None
    } else if !watch.has_plan_ended() {
        let keeps_following = facts.knows_files;
        Some(FollowUp::EndPlan { keeps_following })
    } else {
        is_serving.then_some(FollowUp::RefreshReading)
    }
}

/// A plan reviews the outages of its own nodes, and shuts this host out of the peer that it restarts.
fn tables_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let is_idle = facts.plan == PlanActivity::Idle;
    let is_serving = facts.is_run_alive && facts.serving.is_some();
    let has_tables_to_compare = facts.has_peers || records.level_tables().is_some();
    (is_idle && is_serving && has_tables_to_compare).then_some(FollowUp::CompareTables)
}

fn carry_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let carry = records.carry_between_restarts()?;
    let facts = facts.carry?;
    Some(FollowUp::Carry {
        step: next_carry_step(carry, &facts),
        needs_export: facts.needs_export(),
    })
}

fn replacement_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let Binaries { running, installed } = facts.serving?;
    let is_due = facts.knows_files && records.needs_replacement_check(running, installed);
    is_due.then_some(FollowUp::CheckReplacement { installed })
}
