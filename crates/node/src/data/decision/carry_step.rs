//! Chooses what a host does about the database's secrets between planned restarts. A host repeats
//! this decision every second.
//!
//! Aegis forgets the secrets in its vault when it restarts. The host therefore *exports* them to an
//! encrypted file before a stop, and *imports* them into the next process.
//!
//! The stored `Carry` records the holder, the export, and any import that is due.
//!
//! Aegis writes the vault to files at each change, but only some versions and configurations load those
//! files at the next start. Their modification time shows whether a process has stored or changed a secret.

use aegis_updates_model::data::Carry;
use aegis_updates_model::fleet::intent::{Goal, Intent};

/// What the cluster is doing, as far as this host knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlanActivity {
    /// The host does not have the cluster's state yet.
    Unknown,
    Idle,
    /// An operator has drained this node, and may reboot its host at any time.
    DrainsNode,
    /// Any other plan is active.
    Active,
}

impl PlanActivity {
    /// `intent` is what the leader currently wants this node to do.
    pub fn of(is_plan_active: bool, intent: Option<&Intent>) -> Self {
        match intent {
            _ if !is_plan_active => Self::Idle,
            Some(intent) if intent.goal == Goal::Drain => Self::DrainsNode,
            Some(_) | None => Self::Active,
        }
    }
}

/// What the host observes, in addition to the stored `Carry`.
#[derive(Debug, Clone, Copy)]
pub struct CarryFacts {
    pub plan: PlanActivity,
    /// A plan has left the node unhealthy.
    pub is_node_failing: bool,
    /// systemd triggered the export when it stopped the database, as at a reboot, and the host has not
    /// learned since then whether a plan is active.
    pub is_export_from_stop: bool,
    /// systemd is stopping the database. The secrets are already exported, but the process has yet to
    /// exit.
    pub is_stop_pending: bool,
    pub is_holder_running: bool,
    pub has_export_file: bool,
    /// The holder is known to have changed a secret since the carry last recorded the time of the vault's
    /// files.
    pub has_vault_changed: bool,
}

impl CarryFacts {
    /// Whether an export must stay on disk after its import.
    ///
    /// During a plan, and while a plan has left the node unhealthy, the database may crash and need the
    /// export again. If the host does not know yet whether a plan is active, it assumes that one is. It
    /// makes no such assumption if a stop by systemd triggered the export, because such a stop happens
    /// outside a plan.
    pub const fn needs_export(&self) -> bool {
        match self.plan {
            PlanActivity::Unknown => !self.is_export_from_stop,
            PlanActivity::Idle => self.is_node_failing,
            PlanActivity::DrainsNode | PlanActivity::Active => true,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CarryStep {
    /// Do nothing until the process that systemd is stopping has exited.
    Wait,
    /// Record the holder's exit, and report any lost secrets. This is urgent, because the next process
    /// overwrites the vault's files, whose modification time shows whether the holder had secrets.
    Recover,
    /// Wait until a database process serves, import the export into it if an import is due, and make it the
    /// holder.
    Import,
    /// Export again, so that a crash neither loses a new secret nor revives a revoked one. Even a drained
    /// node needs this, because clients that bypass the load balancer can still change its secrets.
    RenewExport,
    /// Delete the export, so that secrets are on disk no longer than necessary.
    DropExport,
    /// Store the modification time of the vault's files in the carry. If the holder crashes without an
    /// export, that time shows that it had secrets to lose.
    RecordVault,
    /// Export and import nothing. Only keep track of which data the holder has in memory.
    Watch,
}

/// Returns the next step. The first condition that applies decides.
pub fn next_carry_step(carry: &Carry, facts: &CarryFacts) -> CarryStep {
    let has_holder_exited = carry.holder().is_some() && !facts.is_holder_running;
    let has_unreported_losses = !carry.losses().is_empty();
    // The carry is in doubt if an exited holder may have had secrets that the export lacks.
    let awaits_import = carry.is_import_due() || carry.is_in_doubt();
    // A drained node needs a current export even if it has none yet, because its host may reboot.
    let keeps_export = facts.plan == PlanActivity::DrainsNode
        || (facts.needs_export() && !carry.export().is_empty());
    if facts.is_stop_pending {
        CarryStep::Wait
    } else if has_holder_exited || has_unreported_losses {
        CarryStep::Recover
    } else if awaits_import || carry.holder().is_none() {
        CarryStep::Import
    } else if keeps_export && facts.has_vault_changed {
        CarryStep::RenewExport
    } else if facts.has_export_file && !facts.needs_export() {
        CarryStep::DropExport
    } else if carry.export().is_empty() && facts.has_vault_changed {
        CarryStep::RecordVault
    } else {
        CarryStep::Watch
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::CarryStep::*;
    use super::PlanActivity::*;
    use super::*;

    #[test]
    fn step_follows_the_carry_and_the_facts() {
        for (plan, conditions, expected) in [
            (Idle, "", Import),
            (Idle, "holder running", Watch),
            (Idle, "holder", Recover),
            (Idle, "holder stopping", Wait),
            (Idle, "holder running lost", Recover),
            (Idle, "holder running due export", Import),
            (Idle, "holder running doubt", Import),
            (Idle, "holder running changed", RecordVault),
            (Idle, "holder running export", DropExport),
            (Idle, "holder running export failing", Watch),
            (Idle, "holder running export changed", DropExport),
            (Idle, "holder running export failing changed", RenewExport),
            (Active, "holder running export", Watch),
            (Active, "holder running export changed", RenewExport),
            (Active, "holder running changed", RecordVault),
            (Active, "holder running due export changed", Import),
            (Active, "holder export changed", Recover),
            (DrainsNode, "holder running changed", RenewExport),
            (DrainsNode, "holder running export", Watch),
            (DrainsNode, "holder running export changed", RenewExport),
            (Unknown, "holder running export", Watch),
            (Unknown, "holder running export changed", RenewExport),
            (Unknown, "holder running export rebooted", DropExport),
        ] {
            let has = |word| conditions.contains(word);
            let holder = json!({ "run": { "id": [1, 1], "started_unix_ms": 1 } });
            let carry = json!({
                "holder": has("holder").then_some(holder),
                "export": { "secrets": u8::from(has("export")), "has_settings": false },
                "is_import_due": has("due"),
                "may_have_lost": has("doubt"),
                "lost": has("lost").then_some("vault").as_slice(),
            });
            let facts = CarryFacts {
                plan,
                is_node_failing: has("failing"),
                is_export_from_stop: has("rebooted"),
                is_stop_pending: has("stopping"),
                is_holder_running: has("running"),
                has_export_file: has("export"),
                has_vault_changed: has("changed"),
            };
            let step = next_carry_step(&serde_json::from_value(carry).unwrap(), &facts);
            assert_eq!(step, expected, "{plan:?} {conditions}");
        }
    }
}
