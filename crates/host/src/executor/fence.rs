//! Lifts the fence when a restart goes wrong. A host without a protector has no fence.
//!
//! If the database does not start even in a rollback, the firewall rules may be the cause: the previous
//! binary used to run on this host. The host then makes a last, *unfenced* attempt to start it. The protector
//! calls the beginning of that attempt `step_aside`, and its end `step_back`.

use aegis_updates_model::base::digest::Digest;

use super::Executor;

/// How an unfenced attempt has ended.
#[derive(PartialEq, Eq)]
pub(super) enum Attempt {
    /// The database has started without the firewall rules, so the host reports them as the cause of the
    /// earlier failures.
    Started,
    Failed,
}

impl Executor {
    pub(super) fn shuts_clients_out(&self) -> bool {
        self.protector
            .as_ref()
            .is_some_and(|it| it.fence.shuts_clients_out())
    }

    /// Removes the firewall rules, unless the data files are not as `binary` left them.
    pub(super) async fn begin_unfenced_attempt(&self, binary: Digest) {
        if let Some(protector) = &self.protector
            && let Err(why) = protector.fence.step_aside(binary).await
        {
            tracing::warn!(%why, "cannot remove the firewall rules");
        }
    }

    /// Makes the listener store the peers' writes again, while clients stay admitted. Does nothing unless
    /// an unfenced attempt is in progress.
    pub(super) async fn end_unfenced_attempt(&self, attempt: Attempt) {
        let has_started = attempt == Attempt::Started;
        if let Some(protector) = &self.protector
            && let Err(why) = protector.fence.step_back(has_started).await
        {
            tracing::warn!(%why, "cannot store replicated writes again");
        }
    }

    /// If the host has given up on a failed restart and clients are still shut out, checks whether the
    /// fence must stay to protect the data, and otherwise lets clients in. Called every second.
    pub(super) async fn review_fence(&self) {
        let probe = self.latest.borrow().probe.clone();
        if let Some(protector) = &self.protector
            && let Some(probe) = probe
            && let Err(why) = protector.fence.review(&probe).await
        {
            tracing::warn!(%why, "cannot review why clients are shut out");
        }
    }
}
