//! Runs openraft's storage conformance suite against this crate's log store and state machine.

use std::sync::atomic::{AtomicU64, Ordering};

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::{Identity, LogStore, Presence, StateMachine, Store};
use crate::application::{Application, Applied, EntryContext, RestoreError, StoredRow};
use crate::fatal::Fatal;
use crate::types::Types;

struct NoopApplication;

impl Application for NoopApplication {
    fn apply(&mut self, _entry: &EntryContext, _payload: &[u8]) -> Applied {
        Applied::default()
    }

    fn restore(&mut self, rows: &mut dyn Iterator<Item = StoredRow>) -> Result<(), RestoreError> {
        for row in rows {
            row?;
        }
        Ok(())
    }
}

/// Creates a new store in its own subdirectory for each test of the suite.
struct FreshStoreBuilder {
    dir: TempDir,
    next_id: AtomicU64,
}

impl StoreBuilder<Types, LogStore, StateMachine, Store> for FreshStoreBuilder {
    async fn build(&self) -> Result<(Store, LogStore, StateMachine), StorageError<Types>> {
        let dir = self
            .dir
            .path()
            .join(self.next_id.fetch_add(1, Ordering::Relaxed).to_string());
        let identity = Identity {
            cluster: "suite".to_owned(),
            member: 0,
            incarnation: 1,
        };
        let fatal = Fatal::new(|reason| panic!("{reason}"));
        let store =
            Store::open(&dir, identity, Presence::MayBeNew, fatal).expect("a new store opens");
        let log = store.log();
        let state = store
            .state_machine(NoopApplication)
            .expect("an empty state restores");
        Ok((store, log, state))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn store_passes_the_openraft_suite() {
    let dir = TempDir::new().expect("failed to create a temporary directory");
    Suite::test_all(FreshStoreBuilder {
        dir,
        next_id: AtomicU64::new(0),
    })
    .await
    .expect("the suite passes");
}
