//! Counts the situations that a simulation seed reaches, and lists those that a long run must
//! reach. An invariant check proves nothing unless the situation that it covers occurs.

use std::collections::BTreeMap;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;

use super::coverage::Coverage;
use super::invariants::monotonicity::corrects_clock;
use super::oracle::Step;

/// Situations that a long run must reach: accepted commands, rejection codes, safety checks (gates)
/// that blocked a plan, and events on hosts. Each string must match the label passed to
/// `record_situation`.
pub const REQUIRED_SITUATIONS: &[&str] = &[
    "HoldRolls",
    "ReleaseHold",
    "PutScope",
    "DropScope",
    "ApprovePlan",
    "ReplaceAdmin",
    "OverrideGate",
    "AbortSnapshot",
    "InvalidateCache",
    "held_by_others",
    "gate_needed",
    "preview_outdated",
    "not_approved",
    "not_an_approver",
    "too_few_signatures",
    "token_revoked",
    "foreign_report",
    "not_the_leader",
    "url_not_allowed",
    "gate_hold",
    "gate_window",
    "gate_slot with concurrent plans",
    "paused after the canary nodes",
    "a timed drain expires",
    "reboot before the data copy",
    "a hook fails",
    "a check says no",
    "a check gives no answer",
    "a cached value is served",
    "the cache barrier rejects a permit",
    "a restore discards writes",
    "a plan's URL is edited",
    "begun_with_other_file",
    "LabelNode",
    "RotateToken",
    "token_of_another",
];

impl Coverage {
    /// Records that this seed reached a situation. Each situation counts once per seed.
    pub fn record_situation(&mut self, name: &'static str) {
        self.situation_seeds.insert(name, 1);
    }

    /// Records the safety checks that block a plan. The check for a free slot counts only while
    /// several plans are active.
    pub fn record_blocked_gates<'a>(
        &mut self,
        codes: impl Iterator<Item = &'a str>,
        several_plans: bool,
    ) {
        for code in codes {
            match code {
                "gate_hold" => self.record_situation("gate_hold"),
                "gate_window" => self.record_situation("gate_window"),
                "gate_slot" if several_plans => {
                    self.record_situation("gate_slot with concurrent plans")
                }
                _ => {}
            }
        }
    }

    /// Called when plans have more nodes down than the run's own strategy allows.
    pub fn record_wide_rollback(&mut self, state: &State) {
        let mut plans = state.active_plans();
        if plans.any(|it| it.is_rollback_plan() || it.status == Status::RollingBack) {
            self.record_situation("a repair of several nodes is rolled back");
        }
    }

    /// Records the entries for which an invariant check makes an exception. `holds_before` and
    /// `holds_after` are the expiry times in the command history.
    pub fn record_exceptions(
        &mut self,
        step: &Step<'_>,
        holds_before: &BTreeMap<String, u64>,
        holds_after: &BTreeMap<String, u64>,
    ) {
        let is_extended = holds_before.iter().any(|(owner, before_ms)| {
            holds_after
                .get(owner)
                .is_some_and(|after_ms| after_ms > before_ms)
        });
        if is_extended
            && !corrects_clock(step.facts)
            && !matches!(step.command, Command::HoldRolls(_))
        {
            self.record_situation("a forward jump extends a hold");
        }
        let quarantined = step
            .before
            .into_iter()
            .flat_map(|it| it.quarantine.values());
        let is_moved = quarantined.filter(|it| it.is_revoked()).any(|old| {
            let new = step.after.quarantine.get(&old.sha256);
            new.is_some_and(|new| new.since_wall_ms != old.since_wall_ms)
        });
        if is_moved {
            self.record_situation("a correction moves the time of a revocation");
        }
        for record in step.facts {
            if let Fact::PlanStatus { plan, .. } = &record.fact
                && let Some(plan) = step.after.plans.get(plan)
                && plan.status == Status::RolledBack
                && plan.nodes.iter().any(|(name, node)| {
                    matches!(node.status, progress::Status::Skipped { .. })
                        && node.permitted
                        && step.after.active_plan_of(name).is_some()
                })
            {
                self.record_situation("a rollback skips a node that is in another plan");
            }
        }
    }

    /// Counts an applied command, its result, and the status transitions in the journal facts
    /// (audit events) that it wrote.
    pub fn record_entry(
        &mut self,
        command: &Command,
        result: &Result<Reply, Refusal>,
        facts: &[Record],
    ) {
        *self.commands.entry(command.name().to_owned()).or_default() += 1;
        if let Err(refusal) = result {
            self.record_situation(refusal.code());
            *self.refusals.entry(refusal.code().to_owned()).or_default() += 1;
        }
        if result
            .as_ref()
            .is_ok_and(|reply| *reply != Reply::Unchanged)
        {
            self.record_situation(command.name());
        }
        for record in facts {
            let edge = |from: &str, to: &str| (from.to_owned(), to.to_owned());
            match &record.fact {
                Fact::PlanStatus {
                    from, to, detail, ..
                } => {
                    // Either wording means that the plan paused after its canary nodes, the first
                    // ones that it updates.
                    if to == "Paused"
                        && detail.as_ref().is_some_and(|why| {
                            why.contains("went first") || why.starts_with("canar")
                        })
                    {
                        self.record_situation("paused after the canary nodes");
                    }
                    *self.plan_edges.entry(edge(from, to)).or_default() += 1
                }
                Fact::NodeStatus { from, to, .. } => {
                    let (from, to) = (table_status(from), table_status(to));
                    if from != to {
                        *self.node_edges.entry(edge(from, to)).or_default() += 1;
                    }
                }
                Fact::PlanEdited { changes, .. }
                    if changes.iter().any(|change| change.starts_with("url")) =>
                {
                    self.record_situation("a plan's URL is edited");
                }
                Fact::Answered { answer, .. } => {
                    if answer == "undrained" {
                        self.record_situation("a timed drain expires");
                    }
                    *self.host_results.entry(answer.clone()).or_default() += 1
                }
                _ => {}
            }
        }
    }
}

/// Maps a node status to its name in the transition table, where all the steps of a node's update
/// count as `Updating`.
fn table_status(name: &str) -> &str {
    let is_updating = name == "Granted"
        || progress::Step::GRANTED_STEPS
            .iter()
            .any(|step| step.name() == name);
    if is_updating { "Updating" } else { name }
}
