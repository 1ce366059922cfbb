//! Tracks the database binaries on this host: which one is about to be installed, which one is known
//! to work, and which ones may be started or must be kept. A binary is identified by its digest.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;
use serde::{Deserialize, Serialize};

use super::context::StepContext;
use super::data_checks;
use super::input::HealthProbe;
use super::ledger::{Ledger, Phase};

/// The ledger's record of the binaries on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binaries {
    /// The binary that is, or may be, copied next to the install path, ready to be renamed into
    /// place.
    pub prepared: Option<Digest>,
    /// This host replaced the installed binary and has not started a process from it yet.
    pub swapped: bool,
    /// A binary that was installed for a restore from a database backup that is not complete yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "unrestored")]
    pub awaiting_restore: Option<Digest>,
    /// The last good binary, to which recovery returns. Normally the last one that was seen
    /// healthy.
    #[serde(rename = "good")]
    pub last_good: Option<Binary>,
    /// The binary most recently saved as a backup, which is independent of the installed file.
    #[serde(default, rename = "kept")]
    pub backed_up: Option<Digest>,
    /// A binary that was installed outside aegis-updates.
    #[serde(default, rename = "foreign")]
    pub external: Option<Digest>,
    /// An externally installed binary that an operator accepted.
    #[serde(default)]
    pub accepted: Option<Digest>,
}

impl Ledger {
    /// Returns the binaries that may be started without a permit if they are installed. The one that
    /// last ran comes first.
    ///
    /// Once a binary has run, another one is listed only if a plan, a recovery or an operator has
    /// chosen it. The previous one may not read the data any more (R15).
    pub fn startable_binaries(&self) -> Vec<Digest> {
        let mut known = self.known_binaries();
        if let Some(last) = self.expected.digest.filter(|_| !known.is_empty()) {
            let work = self.work.as_ref();
            let target = work.and_then(|it| it.intent.goal.target_binary());
            let installed = self
                .expected
                .installed
                .filter(|it| self.binaries.external != Some(*it));
            let chosen = [
                target.map(|it| it.digest),
                installed,
                self.binaries.accepted,
            ];
            known.retain(|it| *it != last && chosen.contains(&Some(*it)));
            known.insert(0, last);
        }
        known
    }

    /// Returns the binaries that have run here or that a plan has verified. It omits the rollback
    /// target of an irreversible update, which could corrupt the migrated data.
    fn known_binaries(&self) -> Vec<Digest> {
        let last_good_digest = self
            .binaries
            .last_good
            .as_ref()
            .map(|last_good_digest| last_good_digest.digest);
        let goal = self.work.as_ref().map(|work| &work.intent.goal);
        let target_digest = goal
            .and_then(Goal::target_binary)
            .map(|binary| binary.digest);
        let rollback_digest = goal.and_then(|goal| match goal {
            Goal::Update {
                rollback_target,
                irreversible: false,
                ..
            } => Some(rollback_target.digest),
            _ => None,
        });
        let mut allowed = Vec::new();
        for digest in [
            last_good_digest,
            target_digest,
            rollback_digest,
            self.work
                .as_ref()
                .and_then(|work| work.restart.working_binary),
            self.binaries.accepted,
        ]
        .into_iter()
        .flatten()
        {
            if !allowed.contains(&digest) {
                allowed.push(digest);
            }
        }
        allowed
    }

    /// Returns the binaries that must not be pruned from this host.
    ///
    /// This includes the staged target. A node can wait hours for its update, and a release that an
    /// earlier plan staged would otherwise be pruned as the oldest file.
    pub fn needed_binaries(&self) -> BTreeSet<Digest> {
        let staged = self.work.as_ref().and_then(|work| match &work.intent.goal {
            Goal::Stage { target, .. } => Some(target.digest),
            _ => None,
        });
        let in_use = [
            self.expected.digest,
            self.expected.installed,
            self.binaries.backed_up,
            staged,
        ];
        let known = self.known_binaries().into_iter();
        known.chain(in_use.into_iter().flatten()).collect()
    }
}

/// Records a healthy binary as the last good one. A binary that is still being verified or has
/// failed is excluded, because recovery could otherwise restore a bad release.
pub(super) fn record_good_binary(context: &mut StepContext, probe: &HealthProbe) {
    let is_unverified = context.work().is_some_and(|work| match &work.phase {
        Phase::At(step) => *step != Step::Staging,
        Phase::Answered { answer, .. } => {
            // Only the binary that failed is excluded, not one that an operator installed
            // instead.
            let target_digest = work.intent.goal.target_binary().map(|binary| binary.digest);
            matches!(answer, IntentResult::Failed { .. })
                && work.past_commit_point
                && target_digest == probe.database.digest
        }
        Phase::Accepted | Phase::Reverting(_) => false,
    });
    // The old process ignored the stop during an irreversible update. The next start runs the
    // new binary, so the old one must not become a recovery target again.
    let is_replaced = context.work().is_some_and(|work| match &work.intent.goal {
        Goal::Update {
            target,
            irreversible: true,
            ..
        } => {
            let observed = &probe.database;
            observed.installed == Some(target.digest) && observed.digest != observed.installed
        }
        _ => false,
    });
    let previous_good = context.ledger.binaries.last_good.as_ref();
    if let Some(binary) = probe.healthy_binary()
        && !is_unverified
        && !data_checks::is_comparison_due(context)
        && !is_replaced
        && previous_good != Some(&binary)
    {
        // If this binary was waiting for a database restore, being healthy ends that wait.
        context
            .ledger
            .binaries
            .awaiting_restore
            .take_if(|digest| *digest == binary.digest);
        context.ledger.binaries.last_good = Some(binary);
    }
}

/// Makes an irreversible release the last good binary as soon as it is installed, even if it is
/// unhealthy.
///
/// Recovery and later rollbacks on this host return to the last good binary, and the previous
/// one could corrupt the migrated data.
pub(super) fn record_irreversible_install(context: &mut StepContext, installed: Digest) {
    if let Some(Goal::Update {
        target,
        rollback_target,
        irreversible: true,
        ..
    }) = context.work().map(|work| &work.intent.goal)
    {
        let candidates = [target.clone(), rollback_target.clone()];
        let binary = candidates
            .into_iter()
            .find(|binary| binary.digest == installed);
        context.ledger.binaries.last_good = binary.or(context.ledger.binaries.last_good.take());
    }
}
