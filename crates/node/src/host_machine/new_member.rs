//! Converts the ledger of a host that was removed from the cluster, and joins again as a new member.
//!
//! What the ledger records about the cluster, such as generations and sequence numbers, no longer applies.
//! What it records about the host's files and database still does. For example, a host that was removed in
//! the middle of a restart must still check its data before it serves.

use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::fleet::observation::{
    Database, IntentResult, Notice, Observation, Report,
};
use aegis_updates_model::plans::progress::Step;

use super::binaries::Binaries;
use super::ledger::{Ledger, Phase, Work};
use super::reports;
use super::reports::Reported;

impl Ledger {
    /// Returns the ledger for the new member. Generations start over, and undelivered reports are dropped,
    /// except for the losses of data that no operator has acknowledged.
    pub fn reset_for_new_member(self) -> Self {
        let outbox = self.losses_for_new_member();
        let work = self.work.and_then(Work::interrupted);
        Self {
            reports: Reported {
                sequence: outbox.last().map_or(0, |newest| newest.sequence),
                ..Reported::default()
            },
            outbox,
            binaries: Binaries {
                // `swapped` means that a binary was swapped in and has not started yet. It stays set only
                // if the work that swapped the binary in is kept too.
                swapped: self.binaries.swapped && work.is_some(),
                ..self.binaries
            },
            work,
            boot: self.boot,
            rotation: self.rotation,
            data: self.data,
            data_copy: self.data_copy,
            expected: self.expected,
            runs: self.runs,
            rollback_at_exit: self.rollback_at_exit,
            ..Self::new(self.node)
        }
    }

    /// Returns the outbox of a new member: one report for each unacknowledged loss of data.
    fn losses_for_new_member(&self) -> Vec<Observation> {
        // The cluster once recorded these losses, but `cluster recover` may have discarded them since. They
        // get sequence number 0, which counts as already delivered. The host therefore sends one again only
        // if `reports::missed_losses` finds that the cluster lacks it.
        let recorded = self.reports.recorded_losses.iter().map(|loss| Observation {
            node: self.node.clone(),
            generation: Generation::default(),
            sequence: 0,
            database: Database::default(),
            report: Report::Noticed(Notice::DataLost(loss.clone())),
            outlook: None,
        });
        let undelivered = self.outbox.iter().filter(|it| reports::is_loss(it));
        let undelivered = undelivered.map(|loss| Observation {
            generation: Generation::default(),
            // Clear the database state, which is out of date. The cluster uses the first binary that a new
            // member reports to decide whether the node rejoins an unfinished plan, so that report must be
            // current.
            database: Database::default(),
            ..loss.clone()
        });
        recorded.chain(undelivered).collect()
    }
}

impl Work {
    /// Returns this work if the host must keep it when it rejoins as a new member. That is the case if the
    /// work has failed after its commit point. Work that the node's removal interrupted during the swap,
    /// the restart or the verification is first marked as failed. The work of a hard fork (an update in
    /// which all nodes must change version together) is never kept, because such a node may not act alone.
    ///
    /// The host never reports the kept failure. It serves to mark the installed binary as unverified: the
    /// host then runs the data checks when it starts that binary, and does not use it as the target of a
    /// later rollback.
    fn interrupted(mut self) -> Option<Self> {
        if let Phase::At(step @ (Step::Swapping | Step::Restarting | Step::Verifying)) = self.phase
        {
            let detail = "the node was removed during its restart".to_owned();
            let answer = IntentResult::Failed {
                step,
                class: Class::Unreachable,
                detail,
            };
            self.phase = Phase::Answered {
                answer,
                database: Database::default(),
            };
        }
        self.intent.generation = Generation::default();
        (self.has_failed_after_commit_point() && !self.intent.hard_fork).then_some(self)
    }
}
