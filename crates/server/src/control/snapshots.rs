//! The background tasks by which each member takes part in a state snapshot.
//!
//! A state snapshot is a digest of the operator-managed state at one log entry, signed by a
//! majority. That entry raises a write fence, which blocks changes to this state. Each member signs
//! the digest that it computed there, and backs up its database if the snapshot requires it.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::state_machine::commands::{ApproveSnapshot, Command, NoteBackup};
use aegis_updates_core::state_machine::state::State;
use aegis_updates_host::adapter::Adapter;
use tokio::sync::watch;
use tokio::time::sleep;

use super::member_service::MemberService;
use super::service::{Service as _, WriteError};

/// The delay between attempts while there is no leader, or the leader does not respond.
const AGAIN: Duration = Duration::from_millis(100);

/// Signs and submits this member's state digest for each snapshot, until `stop` changes.
pub async fn approve(service: Arc<MemberService>, mut stop: watch::Receiver<bool>) {
    let (replica, node) = (service.replica(), service.identity().node);
    let mut found = replica.published().watch_found();
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            changed = found.changed() => if changed.is_err() { return },
        }
        let Some((snapshot, digest)) = *found.borrow_and_update() else {
            continue;
        };
        let needs_nothing = |state: &State| {
            let known = state.snapshots.get(&snapshot);
            known.is_none_or(|known| known.found.contains_key(&node))
        };
        let mut approval = ApproveSnapshot {
            snapshot,
            node: node.clone(),
            found: digest,
            signed: None,
        };
        let statement = approval.statement(&replica.state());
        approval.signed = statement.and_then(|statement| service.sign(&statement));
        tell(&service, approval.into(), needs_nothing, &stop).await;
    }
}

/// Backs up the local database for each snapshot that requires it, and reports the result. If the
/// daemon stops partway, it starts another backup after it restarts.
pub async fn back_up(
    service: Arc<MemberService>,
    adapter: Arc<Adapter>,
    mut stop: watch::Receiver<bool>,
) {
    let (replica, node) = (service.replica(), service.identity().node);
    let mut applied = service.applied();
    let mut done = None;
    let due = |state: &State| {
        let mut open = state.snapshots.open();
        open.find(|known| known.awaits_backup_of(&node))
            .map(|known| known.id)
    };
    loop {
        let Some(snapshot) = due(&replica.state()).filter(|id| Some(*id) != done) else {
            tokio::select! {
                _ = stop.changed() => return,
                changed = applied.changed() => if changed.is_err() { return },
            }
            continue;
        };
        let made = tokio::select! {
            _ = stop.changed() => return,
            made = adapter.back_up() => made.map_err(|error| error.to_string()),
        };
        let note = NoteBackup {
            snapshot,
            node: node.clone(),
            made,
        };
        tell(
            &service,
            note.into(),
            |state| due(state) != Some(snapshot),
            &stop,
        )
        .await;
        done = Some(snapshot);
    }
}

/// Retries `command` until it is applied, rejected or no longer needed.
async fn tell(
    service: &MemberService,
    command: Command,
    needs_nothing: impl Fn(&State) -> bool,
    stop: &watch::Receiver<bool>,
) {
    let replica = service.replica();
    while !*stop.borrow() && !needs_nothing(&replica.state()) {
        match replica.submit(replica.own(command.clone())).await {
            Ok(_) | Err(WriteError::Refused(_)) => break,
            Err(_) => sleep(AGAIN).await,
        }
    }
}
