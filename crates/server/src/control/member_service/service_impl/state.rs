//! Implements `StateService`, which reads and writes the cluster state, for `MemberService`. Writes
//! go to the leader. The journal is read locally.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_api::member::{Consistency, Order, StateRead};
use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_host_os::run_blocking;
use futures_util::future::BoxFuture;

use crate::control::member_service::MemberService;
use crate::control::replica::millis;
use crate::control::service::{
    CapturedState, JournalCursor, JournalError, StateService, Unavailable, WriteError, WriteRequest,
};
use crate::control::watcher::Watcher;

impl MemberService {
    async fn read_at(&self, consistency: Consistency) -> Result<StateRead, Unavailable> {
        match consistency {
            Consistency::Linearizable => Ok(StateRead {
                state: self.replica.read().await?,
                stale_ms: None,
            }),
            Consistency::Local => Ok(StateRead {
                state: self.replica.state(),
                stale_ms: Some(millis(self.replica.commit_age())),
            }),
        }
    }
}

impl StateService for MemberService {
    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<Reply, WriteError>> {
        Box::pin(async move {
            let written = self.replica.submit(request).await?;
            Ok(written.reply)
        })
    }

    fn read(&self, consistency: Consistency) -> BoxFuture<'_, Result<StateRead, Unavailable>> {
        Box::pin(self.read_at(consistency))
    }

    fn response_timeout(&self) -> Duration {
        self.replica.timeouts().write
    }

    fn journal(
        &self,
        order: Order,
        after: Option<JournalCursor>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Arc<Record>>, JournalError>> {
        let replica = self.replica.clone();
        Box::pin(async move {
            // A forward read from a cursor can often be served from memory. Any other read goes to
            // disk.
            let forward_cursor = after.filter(|_| order == Order::Oldest);
            let recent = forward_cursor.and_then(|after| replica.published().recent(after, limit));
            if let Some(recent) = recent {
                return Ok(recent);
            }
            let result = run_blocking(move || replica.journal(order, after, limit)).await;
            let result = result.map(|records| records.into_iter().map(Arc::new).collect());
            result.map_err(|error| {
                tracing::error!(%error, "failed to read the journal");
                JournalError(error)
            })
        })
    }

    fn watch_applied(&self) -> Watcher {
        Watcher::new(self.replica.published().watch_index())
    }

    /// Returns the state as it was when the latest state snapshot blocked writes.
    fn captured_state(&self) -> Option<CapturedState> {
        self.replica.published().captured()
    }
}
