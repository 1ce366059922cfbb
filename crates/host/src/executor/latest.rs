//! The executor's copy of the newest ledger and health probe, and what they say about the
//! database's binary. The work that runs between actions, such as updating a shared binary, reads
//! it.
//!
//! The *ledger* is the host's durable record of its progress, and `Work` is the part for the
//! leader's current request. The *installed* binary is the file at the install path, which can
//! differ from the *running* one.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{HealthProbe, Ledger, Phase, Work};

/// How long after a failed update the leader is expected to order a rollback. Until then, the node
/// does not count as staying on the failed binary.
const ROLLBACK_WAIT_MS: u64 = 10_000;

/// Each field is `None` until this daemon has seen the first value.
#[derive(Clone, Default)]
pub(super) struct Latest {
    pub ledger: Option<Ledger>,
    pub probe: Option<HealthProbe>,
}

impl Latest {
    pub(crate) fn work(&self) -> Option<&Work> {
        self.ledger.as_ref()?.work.as_ref()
    }

    /// Returns the digest of `target`.
    pub(crate) fn updating_to(&self) -> Option<Digest> {
        self.target().map(|it| it.digest)
    }

    /// Returns the binary that an unfinished update or rollback of this node will run.
    pub(crate) fn target(&self) -> Option<&Binary> {
        let work = self.ledger.as_ref()?.work.as_ref();
        match &work.filter(|work| !work.is_answered())?.intent.goal {
            Goal::Update { target, .. } | Goal::Rollback { target, .. } => Some(target),
            _ => None,
        }
    }

    /// Whether the installed binary is known to be at rest: no update, rollback or action is in
    /// progress, and no swapped binary awaits its first start.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_between_actions() && self.ledger.as_ref().is_some_and(|it| !it.binaries.swapped)
    }

    /// Like `is_idle`, but also true if a failed plan has installed a binary that it never started.
    pub(crate) fn is_between_actions(&self) -> bool {
        self.updating_to().is_none()
            && self
                .ledger
                .as_ref()
                .is_some_and(|it| it.in_flight.is_none())
    }

    /// Returns the installed binary if the node is staying on it: it has been started, no other
    /// binary is running, and no update or rollback is in progress or expected.
    pub(crate) fn settled(&self, now_ms: u64) -> Option<Digest> {
        let (ledger, database) = (self.ledger.as_ref()?, &self.probe.as_ref()?.database);
        // The leader learns of a failure, and quarantines the release, only once the report has
        // left the ledger's outbox for the Raft log. It then needs a moment to order the rollback.
        let has_just_failed = ledger.work.as_ref().is_some_and(|work| {
            matches!(
                work.phase,
                Phase::Answered {
                    answer: IntentResult::Failed { .. },
                    ..
                }
            ) && (!ledger.outbox.is_empty() || now_ms < work.since_ms + ROLLBACK_WAIT_MS)
        });
        // Under the start lock, the data may still be that of the previous binary.
        let is_unstarted = ledger.binaries.swapped || self.probe.as_ref()?.manager.is_start_locked;
        let is_left = self.updating_to().is_none() && !is_unstarted && !has_just_failed;
        // A database that is down runs no other binary.
        let runs_no_other = database.digest.is_none() || database.digest == database.installed;
        database.installed.filter(|_| is_left && runs_no_other)
    }

    /// Returns the running binary, if the database has reported its version.
    pub(crate) fn running(&self) -> Option<Binary> {
        let database = &self.probe.as_ref()?.database;
        Some(Binary {
            version: database.version.clone()?,
            digest: database.digest?,
        })
    }

    pub(crate) fn running_digest(&self) -> Option<Digest> {
        self.probe.as_ref()?.database.digest
    }

    pub(crate) fn installed(&self) -> Option<Digest> {
        self.probe.as_ref()?.database.installed
    }
}
