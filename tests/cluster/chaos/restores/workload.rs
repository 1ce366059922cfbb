//! The operations with which one side of a restore round extends its history.

use std::sync::Arc;
use std::time::Duration;

use aegis_updates_cluster::snapshots::Status;
use aegis_updates_cluster::state_machine::commands::{
    Command, ProposeSnapshot, PruneJournal, RevokeToken,
};
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_raft::view::Participation;
use aegis_updates_server::testing::{MembershipService as _, StateService as _, WriteError};
use aegis_updates_testbed::chaos::harness::daemon::MemberHost;
use tokio::time::{Instant, sleep};

use super::round::{POLL_INTERVAL, Round, Side};
use crate::support::{WAIT_TIMEOUT, admin_call, create_token};

/// Enough entries to build a Raft snapshot and purge the log before it.
const MANY_WRITES: u64 = 60;
/// A state snapshot may never complete while a member is missing.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);
const TOKEN_PREFIX: &str = "written-";

impl Round {
    /// Runs random operations on `side`. Stops early if the side cannot commit.
    pub async fn work(&mut self, side: &Side) {
        // Draw first, so that the later choices of the round do not depend on timing.
        let mut random = self.random.split();
        let after = self.random.split();
        let writes = if random.percent(25) {
            MANY_WRITES
        } else {
            random.between(1, 8)
        };
        let fault_at = random.between(0, writes - 1);
        for number in 0..writes {
            let id = format!("{TOKEN_PREFIX}{}", self.cluster.next_number());
            if self.submit(side, create_token(&id)).await.is_none() {
                break;
            }
            if random.percent(20) {
                self.revoke_token(side).await;
            }
            if number == fault_at {
                match random.between(0, 5) {
                    0 | 1 => self.transfer_leadership(side).await,
                    2 => self.restart_one(side).await,
                    3 => self.prune_journal(side).await,
                    _ => {}
                }
            }
        }
        self.random = after;
    }

    /// Retries `command` while `side` could have a quorum. A rejection counts as `Unchanged`, because
    /// an earlier attempt may have been committed.
    pub async fn submit(&self, side: &Side, command: Command) -> Option<Reply> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        for host in side.iter().cycle() {
            self.restart_exited().await;
            if !self.has_majority(side) || Instant::now() > deadline {
                break;
            }
            if !self.participates(host) {
                continue;
            }
            let call = admin_call(command.clone());
            let response = self.cluster.call(&host.name, move |service| async move {
                service.submit(call).await
            });
            match response.await {
                Some(Ok(reply)) => return Some(reply),
                Some(Err(WriteError::Refused(_))) => return Some(Reply::Unchanged),
                _ => sleep(POLL_INTERVAL).await,
            }
        }
        None
    }

    fn has_majority(&self, side: &Side) -> bool {
        let participants = side.iter().filter(|host| self.participates(host));
        participants.count() * 2 > self.cluster.config.members
    }

    fn participates(&self, host: &MemberHost) -> bool {
        matches!(
            self.cluster.participation(&host.name),
            Some(Participation::Full | Participation::Verifying)
        )
    }

    fn newest_state(&self, side: &Side) -> Arc<State> {
        let mut states = self.cluster.states();
        states.retain(|(id, _)| side.iter().any(|host| host.id == *id));
        let states = states.into_iter().map(|(_, state)| state);
        states.max_by_key(|state| state.head.applied).unwrap()
    }

    async fn revoke_token(&self, side: &Side) {
        let state = self.newest_state(side);
        let valid = state
            .tokens
            .iter()
            .find(|(id, token)| id.starts_with(TOKEN_PREFIX) && !token.revoked);
        if let Some((id, _)) = valid {
            let revoke = Command::RevokeToken(RevokeToken { id: id.clone() });
            if self.submit(side, revoke).await == Some(Reply::Done) {
                self.cluster.coverage.count("revoke");
            }
        }
    }

    async fn transfer_leadership(&mut self, side: &Side) {
        let to = self.random.pick(side).unwrap().name.clone();
        // The command is never sent. It only provides an administrator's identity.
        let actor = admin_call(create_token("unused")).actor;
        let response = self.cluster.call(&side[0].name, move |service| async move {
            service.transfer_leader(actor, None, to).await
        });
        if response.await == Some(Ok(Reply::Done)) {
            self.cluster.coverage.count("transfer");
        }
    }

    /// Takes a state snapshot and prunes the journal up to it.
    async fn prune_journal(&self, side: &Side) {
        let propose = Command::ProposeSnapshot(ProposeSnapshot::default());
        let Some(Reply::Snapshot { id }) = self.submit(side, propose).await else {
            return;
        };
        let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let state = self.newest_state(side);
            let status = state.snapshots.get(&id).map(|snapshot| &snapshot.status);
            if let Some(&Status::Committed { chain, .. }) = status {
                let prune = Command::PruneJournal(PruneJournal {
                    chain,
                    through: None,
                });
                if self.submit(side, prune).await == Some(Reply::Done) {
                    self.cluster.coverage.count("prune");
                }
                return;
            }
        }
    }
}
