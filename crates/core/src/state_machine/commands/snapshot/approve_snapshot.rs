//! A member says what it found the records to be when the fence went up.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::{NodeName, SnapshotId};
use crate::journal::fact::Fact;
use crate::snapshots::{Signed, Status, statement};
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Who};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveSnapshot {
    pub snapshot: SnapshotId,
    pub node: NodeName,
    pub found: Digest,
    /// Needed where the member's key is on record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed: Option<Signed>,
}

impl Apply for ApproveSnapshot {
    fn who(&self) -> Who<'_> {
        Who::Host(&self.node)
    }

    /// Also after its end: who holds other records is found out then, too.
    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        self.check_signature(state)?;
        let snapshot = state.snapshots.get_mut(&self.snapshot);
        let snapshot = snapshot.ok_or(Refusal::UnknownSnapshot {
            snapshot: self.snapshot,
        })?;
        let counts = matches!(
            snapshot.status,
            Status::Fenced { .. } | Status::Committed { .. }
        );
        if !counts || snapshot.found.contains_key(&self.node) {
            return Ok(Reply::Unchanged);
        }
        snapshot.found.insert(self.node.clone(), self.found);
        if let Some(signed) = self.signed.clone().filter(|_| snapshot.is_fenced()) {
            snapshot.signatures.insert(self.node.clone(), signed);
        }
        if let Status::Committed { digest, .. } = snapshot.status {
            context.facts.push(Fact::SnapshotCompared {
                snapshot: self.snapshot,
                node: self.node.clone(),
                same: digest == self.found,
            });
        }
        Ok(Reply::Done)
    }
}

impl ApproveSnapshot {
    /// What its member has to sign; `None` where there is no such snapshot.
    pub fn statement(&self, state: &State) -> Option<String> {
        let cluster = &state.head.cluster.as_ref()?.id;
        let epoch = state.snapshots.get(&self.snapshot)?.epoch;
        Some(statement(cluster, self.snapshot, epoch, &self.found))
    }

    /// The leader writes every entry. Without this it could speak for a majority.
    fn check_signature(&self, state: &State) -> Result<(), Refusal> {
        let Some(statement) = self.statement(state) else {
            return Ok(());
        };
        let known = state.node(&self.node)?.key;
        let is_good = self.signed.as_ref().map_or(known.is_none(), |signed| {
            let key = Digest::of(signed.key.as_bytes());
            known.is_none_or(|known| known == key) && signed.is_of(&statement)
        });
        match is_good {
            true => Ok(()),
            false => Err(Refusal::ForeignReport {
                node: self.node.clone(),
            }),
        }
    }
}
