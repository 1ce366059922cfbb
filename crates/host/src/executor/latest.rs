//! Holds the newest ledger and health probe that the executor has seen. Background tasks use them to learn
//! which database binary the node runs, and whether that binary is about to change.
//!
//! The *ledger* is the host's durable record of its progress. Its `Work` tracks the node's current intent,
//! and is *answered* once the host has a final result for the leader. An *action* is one operation on the
//! host, such as a stop, and `Ledger::in_flight` is the action in progress.
//!
//! The *installed* binary is the file at the install path, which the next start runs. It can differ from
//! the *running* binary. `Binaries::swapped` is true if the host has installed a binary and not yet started
//! it.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{HealthProbe, Ledger, Phase, Work};

/// How long after a failed update the host still expects the leader to order a rollback.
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

    /// Returns the digest of the binary that `Self::target` returns.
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

    /// Whether no update, rollback or action is in progress, and the host has started every binary that it
    /// has installed. False until the ledger is known.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_between_actions() && self.ledger.as_ref().is_some_and(|it| !it.binaries.swapped)
    }

    /// Whether no update, rollback or action is in progress. Unlike `is_idle`, this is also true if an
    /// update has installed a binary and then failed before starting it.
    pub(crate) fn is_between_actions(&self) -> bool {
        self.updating_to().is_none()
            && self
                .ledger
                .as_ref()
                .is_some_and(|it| it.in_flight.is_none())
    }

    /// Returns the installed binary if the node is expected to keep it: it has been started, no other
    /// binary is running, and no update or rollback is in progress or expected. If several nodes share one
    /// binary file, this determines which version this node needs in that file.
    pub(crate) fn settled(&self, now_ms: u64) -> Option<Digest> {
        let (ledger, database) = (self.ledger.as_ref()?, &self.probe.as_ref()?.database);
        // After a failed update, the leader may order a rollback. The host expects that order for
        // `ROLLBACK_WAIT_MS`, and also while the outbox has undelivered reports, because the leader may not
        // have learned of the failure yet.
        let has_just_failed = ledger.work.as_ref().is_some_and(|work| {
            matches!(
                work.phase,
                Phase::Answered {
                    answer: IntentResult::Failed { .. },
                    ..
                }
            ) && (!ledger.outbox.is_empty() || now_ms < work.since_ms + ROLLBACK_WAIT_MS)
        });
        // The start lock (a removed execute permission) keeps the installed binary from starting until the
        // data files are ready for it. A binary that is still locked has therefore not been started.
        let is_unstarted = ledger.binaries.swapped || self.probe.as_ref()?.manager.is_start_locked;
        // `is_left` means that the installed binary has been started, and nothing is about to replace it.
        let is_left = self.updating_to().is_none() && !is_unstarted && !has_just_failed;
        // `database.digest` is the running binary, and is `None` while the database is down.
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
