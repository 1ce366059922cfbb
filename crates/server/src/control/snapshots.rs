//! The background tasks by which each member takes part in a state snapshot.
//!
//! A state snapshot is a digest of the operator-managed state at one log entry, signed by a
//! majority. That entry raises a write fence, which blocks changes to this state. Each member signs
//! the digest that it computed there, and backs up its database if the snapshot requires it.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{ApproveSnapshot, Command, RecordBackup};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_host_database::Adapter;
use tokio::sync::watch;
use tokio::time::sleep;

use super::member_service::MemberService;
use super::service::{StateService as _, StatusService as _, WriteError};

/// The delay between attempts while there is no leader, or the leader does not respond.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Signs and submits this member's state digest for each snapshot, until `stop` changes.
pub async fn run_approvals(service: Arc<MemberService>, mut stop: watch::Receiver<bool>) {
    let (replica, node) = (service.replica(), service.identity().node);
    let mut digests = replica.published().watch_snapshot_digest();
    loop {
        tokio::select! {
            _ = stop.changed() => return,
            changed = digests.changed() => if changed.is_err() { return },
        }
        let Some((snapshot, digest)) = *digests.borrow_and_update() else {
            continue;
        };
        let is_obsolete = |state: &State| {
            let snapshot_record = state.snapshots.get(&snapshot);
            // The approval is no longer needed if the snapshot is gone or already has this node's
            // digest.
            snapshot_record
                .is_none_or(|snapshot_record| snapshot_record.reported_digests.contains_key(&node))
        };
        let mut approval = ApproveSnapshot {
            snapshot,
            node: node.clone(),
            digest,
            signed: None,
        };
        // The statement to sign is derived from the approval, so the signature is added afterwards.
        let statement = approval.statement(&replica.state());
        approval.signed = statement.and_then(|statement| service.sign(&statement));
        submit_with_retry(&service, approval.into(), is_obsolete, &stop).await;
    }
}

/// Backs up the local database for each snapshot that requires it, and reports the result. If the
/// daemon stops partway, it starts another backup after it restarts.
pub(crate) async fn run_backups(
    service: Arc<MemberService>,
    adapter: Arc<Adapter>,
    mut stop: watch::Receiver<bool>,
) {
    let (replica, node) = (service.replica(), service.identity().node);
    let mut applied = service.watch_applied();
    // Prevents a second backup while the first one's report is not applied on this member yet.
    let mut last_backed_up = None;
    let pending_backup = |state: &State| {
        let mut open_snapshots = state.snapshots.open();
        open_snapshots
            .find(|snapshot_record| snapshot_record.awaits_backup_of(&node))
            .map(|snapshot_record| snapshot_record.id)
    };
    loop {
        let Some(snapshot) =
            pending_backup(&replica.state()).filter(|id| Some(*id) != last_backed_up)
        else {
            tokio::select! {
                _ = stop.changed() => return,
                changed = applied.changed() => if changed.is_err() { return },
            }
            continue;
        };
        let backup_result = tokio::select! {
            _ = stop.changed() => return,
            backup_result = adapter.back_up() => backup_result.map_err(|error| error.to_string()),
        };
        let record_backup = RecordBackup {
            snapshot,
            node: node.clone(),
            result: backup_result,
        };
        submit_with_retry(
            &service,
            record_backup.into(),
            |state| pending_backup(state) != Some(snapshot),
            &stop,
        )
        .await;
        last_backed_up = Some(snapshot);
    }
}

/// Retries `command` until it is applied, rejected or no longer needed.
async fn submit_with_retry(
    service: &MemberService,
    command: Command,
    is_obsolete: impl Fn(&State) -> bool,
    stop: &watch::Receiver<bool>,
) {
    let replica = service.replica();
    while !*stop.borrow() && !is_obsolete(&replica.state()) {
        match replica
            .submit(replica.member_request(command.clone()))
            .await
        {
            Ok(_) | Err(WriteError::Refused(_)) => break,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}
