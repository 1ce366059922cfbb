//! The newest ledger and probe, for the work that the executor does between actions.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{HealthProbe, Ledger, Phase, Work};

/// How long the leader gets to roll a failed node back, before that node counts as left as it is.
const ROLLBACK_WAIT_MS: u64 = 10_000;

#[derive(Clone, Default)]
pub(super) struct Latest {
    pub ledger: Option<Ledger>,
    pub probe: Option<HealthProbe>,
}

impl Latest {
    pub(crate) fn work(&self) -> Option<&Work> {
        self.ledger.as_ref()?.work.as_ref()
    }

    pub(crate) fn updating_to(&self) -> Option<Digest> {
        self.target().map(|it| it.digest)
    }

    /// Returns the target of the update or rollback that the leader has granted to this node.
    pub(crate) fn target(&self) -> Option<&Binary> {
        let work = self.ledger.as_ref()?.work.as_ref();
        match &work.filter(|work| !work.is_answered())?.intent.goal {
            Goal::Update { target, .. } | Goal::Rollback { target, .. } => Some(target),
            _ => None,
        }
    }

    /// Whether neither a plan nor a recovery is known to be changing the installed binary.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_between_actions() && self.ledger.as_ref().is_some_and(|it| !it.swapped)
    }

    /// Like `is_idle`, but also true if a failed plan has installed a binary that it never started.
    pub(crate) fn is_between_actions(&self) -> bool {
        self.updating_to().is_none()
            && self
                .ledger
                .as_ref()
                .is_some_and(|it| it.in_flight.is_none())
    }

    /// Returns the installed binary, if the node has been left on it.
    pub(crate) fn settled(&self, now_ms: u64) -> Option<Digest> {
        let (ledger, database) = (self.ledger.as_ref()?, &self.probe.as_ref()?.database);
        // The release is quarantined only once the failure has reached the log.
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
        let is_unstarted = ledger.swapped || self.probe.as_ref()?.manager.is_start_locked;
        let is_left = self.updating_to().is_none() && !is_unstarted && !has_just_failed;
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
