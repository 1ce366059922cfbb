//! Tracks the database binaries on this host: which one is about to be installed, which one is known to
//! work, and which ones may be started or must be kept. A binary is identified by its digest.
//!
//! *Recovery* is what the host does outside a plan for an unhealthy database: it restarts the database, or
//! returns to the last good binary. An *irreversible* update migrates the data, so that the previous binary
//! must never run on it again.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;
use serde::{Deserialize, Serialize};

use super::context::StepContext;
use super::data_checks;
use super::input::HealthProbe;
use super::ledger::{Ledger, Phase, Work};

/// The ledger's record of the binaries on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binaries {
    /// The binary that is, or may be, copied next to the install path, ready to be renamed into
    /// place.
    pub prepared: Option<Digest>,
    /// This host replaced the installed binary and has not started a process from it yet.
    pub swapped: bool,
    /// The work's target, if the work also restores a database backup and that restore is not complete
    /// yet. Starting the binary on partly restored data could corrupt the data.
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

impl Binaries {
    pub(super) fn last_good_digest(&self) -> Option<Digest> {
        self.last_good.as_ref().map(|binary| binary.digest)
    }
}

impl Ledger {
    /// Returns the binaries that the host may start without the leader's permit, if they are installed.
    ///
    /// The binary that ran last comes first. It may have changed the data so that an earlier binary cannot
    /// read it, so another of the `known_binaries` is listed only if it was chosen deliberately: it is the
    /// work's target, this host has installed it, or an operator has accepted it.
    ///
    /// The list stays empty until some binary is known. The built-in supervisor then starts any binary.
    pub fn startable_binaries(&self) -> Vec<Digest> {
        let mut known = self.known_binaries();
        // `expected` is what the host last knew to be running (`digest`) and installed.
        if let Some(last_run) = self.expected.digest
            && !known.is_empty()
        {
            let target = self.work.as_ref().and_then(Work::target_digest);
            let installed = self.expected.installed;
            let installed_by_host = installed.filter(|it| Some(*it) != self.binaries.external);
            let chosen = [target, installed_by_host, self.binaries.accepted];
            known.retain(|it| *it != last_run && chosen.contains(&Some(*it)));
            known.insert(0, last_run);
        }
        known
    }

    /// Returns the binaries that the host trusts: the last good one, the work's target, the binary to which
    /// an update would roll back, the one that ran before a rollback (`working_binary`), and one that an
    /// operator accepted.
    ///
    /// It omits the rollback target of an irreversible update, which could corrupt the migrated data.
    fn known_binaries(&self) -> Vec<Digest> {
        let work = self.work.as_ref();
        let rollback_target = work.and_then(|work| match &work.intent.goal {
            Goal::Update {
                rollback_target,
                irreversible: false,
                ..
            } => Some(rollback_target.digest),
            _ => None,
        });
        let candidates = [
            self.binaries.last_good_digest(),
            work.and_then(Work::target_digest),
            rollback_target,
            work.and_then(|work| work.restart.working_binary),
            self.binaries.accepted,
        ];
        let mut known = Vec::new();
        for digest in candidates.into_iter().flatten() {
            if !known.contains(&digest) {
                known.push(digest);
            }
        }
        known
    }

    /// Returns the binaries that the host must keep when it deletes old binaries from its disk.
    ///
    /// These include the *staged* binary, which the host has downloaded for an update that has not begun.
    /// The host deletes the oldest files first. If an earlier plan had already downloaded the staged
    /// binary, its file is old, and could be deleted during the hours that a node may wait for its update.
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

/// Records the running binary as the last good one if the probe shows it healthy. A binary is excluded
/// if its update or its data check is unfinished, or if its update has failed, because recovery could
/// otherwise return to a bad release. A binary that an irreversible update has replaced is excluded
/// too.
pub(super) fn record_good_binary(context: &mut StepContext, probe: &HealthProbe) {
    let Some(binary) = probe.healthy_binary() else {
        return;
    };
    let is_excluded = context.work().is_some_and(|work| {
        is_unproven(work, binary.digest) || is_irreversibly_replaced(work, probe)
    });
    if is_excluded || data_checks::is_comparison_due(context) {
        return;
    }
    let binaries = &mut context.ledger.binaries;
    if binaries.last_good.as_ref() != Some(&binary) {
        // If this binary was waiting for a database restore, being healthy ends that wait.
        binaries.awaiting_restore.take_if(|it| *it == binary.digest);
        binaries.last_good = Some(binary);
    }
}

/// Whether `work` is still changing the node, or has failed with the `running` binary. A binary that
/// an operator installed after the failure is not affected.
fn is_unproven(work: &Work, running: Digest) -> bool {
    let is_in_progress = matches!(work.phase, Phase::At(step) if step != Step::Staging);
    let has_failed = work.has_failed_after_commit_point() && work.target_digest() == Some(running);
    is_in_progress || has_failed
}

/// Whether an irreversible update has installed its target, but the old process still runs because it
/// has ignored the stop. The next start runs the new binary, so the old one must not become the last
/// good binary again.
fn is_irreversibly_replaced(work: &Work, probe: &HealthProbe) -> bool {
    let is_irreversible = matches!(
        work.intent.goal,
        Goal::Update {
            irreversible: true,
            ..
        }
    );
    let observed = &probe.database;
    is_irreversible
        && observed.installed == work.target_digest()
        && observed.digest != observed.installed
}

/// During an irreversible update, makes the `installed` binary the last good one at once, before it has
/// been seen healthy. Recovery and later rollbacks on this host return to the last good binary, so it must
/// not remain the previous binary, which could corrupt the migrated data.
///
/// `installed` is normally the update's target. If a later swap puts the previous binary back, that one
/// becomes the last good one again. Any other binary changes nothing.
pub(super) fn record_irreversible_install(context: &mut StepContext, installed: Digest) {
    if let Some(Goal::Update {
        target,
        rollback_target,
        irreversible: true,
        ..
    }) = context.work().map(|work| &work.intent.goal)
    {
        let candidates = [target.clone(), rollback_target.clone()];
        if let Some(binary) = candidates.into_iter().find(|it| it.digest == installed) {
            context.ledger.binaries.last_good = Some(binary);
        }
    }
}
