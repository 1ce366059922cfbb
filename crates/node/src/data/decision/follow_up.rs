//! Chooses the data checks that a host performs between planned restarts, so that it notices a loss
//! from a crash or from a restart by hand.
//!
//! The host *follows* a run by keeping a recent reading of it, in `Records::crash_watch`. If the run exits,
//! the host compares the next run with that reading.
//!
//! A plan that restarts the node verifies the new run's data, and the host follows that run from then on. A
//! plan is *open* while it is active, and while it has left this node unhealthy. A host that does not
//! have the cluster state yet assumes an open plan.
//!
//! The host calls `due_steps` every second, and as soon as a run exits. `procedure::follow_up` carries
//! out each step. No step stops or starts the database.

use aegis_updates_model::base::digest::Digest;

use super::carry_step::{CarryFacts, CarryStep, PlanActivity, next_carry_step};
use crate::data::records::Records;

/// What the host knows without a request to the database or its process manager.
#[derive(Debug, Clone, Copy)]
pub struct Facts {
    /// Whether a plan is active in the cluster.
    pub plan: PlanActivity,
    /// A plan has left the node unhealthy.
    pub is_node_failing: bool,
    /// The run that the host follows has not exited.
    pub is_run_alive: bool,
    /// The host knows which data files belong to which model. If it does not, it follows only a run that a
    /// plan has started, and only until that plan has ended.
    pub knows_files: bool,
    /// The database was started with peers, which may replicate their SQL writes to it.
    pub has_peers: bool,
    /// The running and the installed binary, or `None` unless the last probe found a healthy database.
    pub serving: Option<Binaries>,
    /// The facts about the data that exists only in memory, such as secrets, and that the host must
    /// *carry* across a restart by exporting and importing it. `None` if the database has no such data.
    pub carry: Option<CarryFacts>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Binaries {
    pub running: Digest,
    pub installed: Digest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowUp {
    /// The run has exited. Look for torn (empty or cut-off) files, before the next run overwrites them.
    InspectFiles,
    /// Count the new run's records, and compare them with the last reading of the exited run. While a plan
    /// is open, the host tries again after any failed count, instead of reporting that it could not
    /// compare.
    CompareRun { is_plan_open: bool },
    /// The plan that restarted the node has ended. If the host copied the data only so that this plan could
    /// roll back, delete that copy. The host then stops following the run, unless `keeps_following` is set.
    EndPlan { keeps_following: bool },
    /// Begin to follow a run that no plan has verified.
    BeginFollowing,
    /// Take a new reading, so that a later exit is compared with recent counts. This step is due on
    /// every call, and the host limits how often it runs.
    RefreshReading,
    /// Compare the row counts of the SQL tables with the peers'. The host does this at intervals, to
    /// learn which tables are *level* (equal on all nodes). If a level table differs after an outage,
    /// the node has missed replicated writes.
    CompareTables,
    /// Perform the next `step` of carrying the secrets, such as an export or an import. `needs_export`
    /// means that the file with the exported secrets must stay on disk after an import.
    Carry { step: CarryStep, needs_export: bool },
    /// Check that a binary which was installed outside a plan reads the data.
    CheckReplacement { installed: Digest },
}

/// Returns the steps that are due, the most urgent first. The steps do not depend on each other, so the
/// host can go on to the next one if a step fails.
pub fn due_steps(records: &Records, facts: &Facts) -> Vec<FollowUp> {
    // A planned restart checks the data itself.
    if records.restart().is_some() {
        return Vec::new();
    }
    let has_exited = records.crash_watch().is_some() && !facts.is_run_alive;
    let steps = [
        has_exited.then_some(FollowUp::InspectFiles),
        // After a restart, clients lack their secrets until the host has imported them. This step therefore
        // precedes the slower ones that count records.
        carry_step(records, facts),
        run_step(records, facts),
        replacement_step(records, facts),
        tables_step(records, facts),
    ];
    steps.into_iter().flatten().collect()
}

/// Chooses the step that begins, continues or ends the following of a run. While a plan is open, the host
/// keeps the reading that the plan has verified, and only reacts to an exit.
fn run_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let is_plan_open = facts.plan != PlanActivity::Idle || facts.is_node_failing;
    let is_serving = facts.serving.is_some();
    let Some(watch) = records.crash_watch() else {
        // `is_uncountable` means that the database has no API to count its records.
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

/// Returns `CompareTables` if the database serves and has peers. The step is also due if the database no
/// longer has peers but `Records` still lists level tables, because the step then clears that list.
///
/// The step is never due during a plan. The plan checks its own restarts for missed writes, and its
/// firewall rules keep this host from reading the peer that is being restarted.
fn tables_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let is_idle = facts.plan == PlanActivity::Idle;
    let is_serving = facts.is_run_alive && facts.serving.is_some();
    let has_tables_to_compare = facts.has_peers || records.level_tables().is_some();
    (is_idle && is_serving && has_tables_to_compare).then_some(FollowUp::CompareTables)
}

/// Returns the next step of carrying the secrets, or `None` if the host carries none for this database.
fn carry_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let carry = records.carry_between_restarts()?;
    let facts = facts.carry?;
    Some(FollowUp::Carry {
        step: next_carry_step(carry, &facts),
        needs_export: facts.needs_export(),
    })
}

/// Returns `CheckReplacement` if the running or the installed binary is not the one that is known to read
/// the data, or if an earlier check has found unread files and that finding is still unresolved.
fn replacement_step(records: &Records, facts: &Facts) -> Option<FollowUp> {
    let Binaries { running, installed } = facts.serving?;
    let is_due = facts.knows_files && records.needs_replacement_check(running, installed);
    is_due.then_some(FollowUp::CheckReplacement { installed })
}
