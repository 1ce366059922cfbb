//! Holds the newest ledger and health probe that the executor has seen. Background tasks use them to learn
//! which database binary the node runs, and whether that binary is about to change.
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
        let work = self.work().filter(|work| !work.is_answered())?;
        match &work.intent.goal {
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
        let ledger = self.ledger.as_ref()?;
        let probe = self.probe.as_ref()?;
        let database = &probe.database;
        let is_unstarted = ledger.binaries.swapped || probe.manager.is_start_locked;
        let runs_other_binary = database.digest.is_some() && database.digest != database.installed;
        let may_change = self.updating_to().is_some() || expects_rollback(ledger, now_ms);
        if is_unstarted || runs_other_binary || may_change {
            return None;
        }
        database.installed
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

/// Whether an update has just failed, so that the leader may still order a rollback.
fn expects_rollback(ledger: &Ledger, now_ms: u64) -> bool {
    let Some(work) = &ledger.work else {
        return false;
    };
    let Phase::Answered {
        answer: IntentResult::Failed { .. },
        ..
    } = work.phase
    else {
        return false;
    };
    // While the outbox has undelivered reports, the leader may not have learned of the failure.
    !ledger.outbox.is_empty() || now_ms < work.since_ms + ROLLBACK_WAIT_MS
}
