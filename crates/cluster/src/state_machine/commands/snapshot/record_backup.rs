//! Records the result of a database backup that a state snapshot requested. A failed backup aborts
//! the snapshot.

use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use aegis_updates_model::base::limits::REASON_LENGTH_MAX;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::snapshots::Status;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::snapshots;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordBackup {
    pub snapshot: SnapshotId,
    pub node: NodeName,
    /// The database's name for the backup, or the error.
    #[serde(rename = "made")]
    pub result: Result<String, String>,
}

impl Apply for RecordBackup {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Host(&self.node)
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self {
            snapshot,
            node,
            result,
        } = self.clone();
        let row = state.snapshots.get(&snapshot);
        let Some(mut row) = row.filter(|row| row.awaits_backup_of(&node)).cloned() else {
            return Ok(Reply::Unchanged);
        };
        let truncate = |text: String| text.chars().take(REASON_LENGTH_MAX).collect::<String>();
        match result.map(truncate).map_err(truncate) {
            Ok(backup) => {
                row.backups.insert(node.clone(), Some(backup.clone()));
                state.snapshots.insert(row);
                // Copy the name into the plan, which outlives the snapshot and needs it for
                // `RestoreBackups`.
                let requesting_plan = state
                    .active_plan_of(&node)
                    .filter(|plan| plan.snapshot == Some(snapshot));
                if let Some(id) = requesting_plan.map(|plan| plan.id)
                    && let Some(progress) = state.plan_mut(id)?.nodes.get_mut(&node)
                {
                    progress.backup = Some(backup.clone());
                }
                context.facts.push(Fact::DatabaseBackedUp {
                    snapshot,
                    node,
                    backup,
                });
            }
            Err(why) => {
                let why = format!("the database backup on {node} failed: {why}");
                snapshots::end(state, context, &row, Status::Aborted { why });
            }
        }
        Ok(Reply::Done)
    }
}
