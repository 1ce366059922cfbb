//! Counts what a seed meets, and names what a full run must have met: a rule that is never asked proves nothing.

use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::journal::record::Record;
use aegis_updates_core::plans::progress;
use aegis_updates_core::state_machine::commands::Command;
use aegis_updates_core::state_machine::refusal::Refusal;
use aegis_updates_core::state_machine::state::Reply;

use super::coverage::Coverage;

/// Commands that were accepted, refusals, gates at which a plan waited, and what happened on hosts.
pub const WANTED: &[&str] = &[
    "HoldRolls",
    "ReleaseHold",
    "KeepScope",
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
    "gate_slot beside another plan",
    "canaries wait for a word",
    "a drain's time is over",
    "a reboot before the data are copied",
    "a hook fails",
    "a check says no",
    "a check gives no answer",
    "a cached value is served",
    "the cache barrier refuses a permit",
    "writes are given up",
    "a release is fetched elsewhere",
    "begun_with_other_file",
    "LabelNode",
    "RotateToken",
    "token_of_another",
];

impl Coverage {
    /// Once a seed.
    pub fn meets(&mut self, what: &'static str) {
        self.met.insert(what, 1);
    }

    pub fn waits_at<'a>(&mut self, codes: impl Iterator<Item = &'a str>, beside_another: bool) {
        for code in codes {
            match code {
                "gate_hold" => self.meets("gate_hold"),
                "gate_window" => self.meets("gate_window"),
                "gate_slot" if beside_another => self.meets("gate_slot beside another plan"),
                _ => {}
            }
        }
    }

    pub fn count(&mut self, command: &Command, result: &Result<Reply, Refusal>, facts: &[Record]) {
        *self.commands.entry(command.name().to_owned()).or_default() += 1;
        if let Err(refusal) = result {
            self.meets(refusal.code());
            *self.refusals.entry(refusal.code().to_owned()).or_default() += 1;
        }
        if result
            .as_ref()
            .is_ok_and(|reply| *reply != Reply::Unchanged)
        {
            self.meets(command.name());
        }
        for record in facts {
            let edge = |from: &str, to: &str| (from.to_owned(), to.to_owned());
            match &record.fact {
                Fact::PlanStatus {
                    from, to, detail, ..
                } => {
                    if to == "Paused"
                        && detail.as_ref().is_some_and(|why| {
                            why.contains("went first") || why.starts_with("canar")
                        })
                    {
                        self.meets("canaries wait for a word");
                    }
                    *self.plan_edges.entry(edge(from, to)).or_default() += 1
                }
                Fact::NodeStatus { from, to, .. } => {
                    let (from, to) = (kind(from), kind(to));
                    if from != to {
                        *self.node_edges.entry(edge(from, to)).or_default() += 1;
                    }
                }
                Fact::PlanEdited { changes, .. }
                    if changes.iter().any(|one| one.starts_with("url")) =>
                {
                    self.meets("a release is fetched elsewhere");
                }
                Fact::Answered { answer, .. } => {
                    if answer == "undrained" {
                        self.meets("a drain's time is over");
                    }
                    *self.answers.entry(answer.clone()).or_default() += 1
                }
                _ => {}
            }
        }
    }
}

/// A node between its grant and the end of its soak has one status in the machine's table.
fn kind(name: &str) -> &str {
    let in_hand = name == "Granted" || progress::Step::TAKEN.iter().any(|step| step.name() == name);
    if in_hand { "Updating" } else { name }
}
