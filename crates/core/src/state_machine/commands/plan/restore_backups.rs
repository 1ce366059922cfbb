//! A rollback in which the data go back too, to the backups that the databases made for the update. Only a person asks for
//! it, and it is the one way back from behind a point of no return.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::roll_back_plan::{add_way_back, still_on};
use crate::base::ids::{NodeName, PlanId};
use crate::fleet::node::Node;
use crate::journal::fact::Fact;
use crate::plans::plan::Plan;
use crate::plans::progress::Status;
use crate::plans::spec::Binary;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Class, Who};
use crate::state_machine::edges::wrong;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::starting::start;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreBackups {
    /// The update for which they were made.
    pub plan: PlanId,
}

impl Apply for RestoreBackups {
    fn who(&self) -> Who<'_> {
        Who::Client
    }

    fn class(&self) -> Class {
        Class::EmergencyStop
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let old = state.plan(self.plan)?.clone();
        let backups = backups(state, &old)?;
        if !old.status.is_final() {
            return Err(wrong(
                old.id,
                &old.status,
                "be restored from backups; cancel it first",
            ));
        }
        let targets = targets(state, &old);
        let (plan, names) = add_way_back(state, context, &old, targets)?;
        for (node, backup) in backups {
            if let Some(progress) = state.plan_mut(plan)?.nodes.get_mut(&node) {
                progress.backup = Some(backup.clone());
            }
            context
                .facts
                .push(Fact::RestoreOrdered { plan, node, backup });
        }
        start(state, context, plan, &names)?;
        Ok(Reply::Plan {
            id: plan,
            revision: 1,
        })
    }
}

/// What would be restored where: on one node at least, and on all that go back.
pub fn backups(state: &State, old: &Plan) -> Result<BTreeMap<NodeName, String>, Refusal> {
    let plan = old.id;
    if let Some(update) = old.takes_back {
        return Err(Refusal::TookBack { plan, update });
    }
    let targets = targets(state, old);
    if targets.is_empty() {
        return Err(Refusal::NothingToRollBack { plan });
    }
    if let Some(later) = targets
        .keys()
        .filter_map(|node| brought_again(state, old, node))
        .max()
    {
        return Err(Refusal::RolledAgain { plan, later });
    }
    let backup = |node| match old
        .nodes
        .get(&node)
        .and_then(|progress| progress.backup.clone())
    {
        Some(backup) => Ok((node, backup)),
        None => Err(Refusal::NoBackup { plan, node }),
    };
    targets.into_keys().map(backup).collect()
}

/// The node had left this release, and a later plan brought it again. A command from the shell's history restored the older
/// backups then, and lost what was written between the two.
fn brought_again(state: &State, old: &Plan, node: &NodeName) -> Option<PlanId> {
    let release = old.release.as_ref()?.sha256;
    let brings = |plan: &&Plan| {
        let before = plan
            .nodes
            .get(node)
            .and_then(|progress| progress.rollback_target.as_ref());
        plan.release
            .as_ref()
            .is_some_and(|other| other.sha256 == release)
            && before.is_some_and(|before| before.digest != release)
    };
    let mut later = state
        .plans
        .values()
        .rev()
        .take_while(|plan| plan.id > old.id);
    later.find(brings).map(|plan| plan.id)
}

/// Also the nodes on which an earlier try installed the old program, and did not get it to serve.
fn targets(state: &State, old: &Plan) -> BTreeMap<NodeName, Binary> {
    let mut targets = still_on(state, old);
    for (name, progress, node) in old.nodes.join(&state.nodes) {
        if failed_restore(state, node).is_some_and(|(update, _)| update == old.id) {
            targets.extend(
                progress
                    .rollback_target
                    .clone()
                    .map(|target| (name.clone(), target)),
            );
        }
    }
    targets
}

/// The update whose backup this node was to get from the last plan that took it, if that left it ill; and how that ended.
pub fn failed_restore<'a>(state: &'a State, node: &Node) -> Option<(PlanId, &'a Status)> {
    if node.database.healthy {
        return None;
    }
    let plans = state.plans.values().rev();
    let mut own = plans.filter_map(|plan| Some((plan, plan.nodes.get(&node.name)?)));
    let (plan, progress) = own.find(|(_, progress)| progress.permitted)?;
    let unfinished = plan
        .restores(&node.name)
        .filter(|_| progress.status != Status::Updated && !progress.has_served);
    Some((unfinished.and(plan.takes_back)?, &progress.status))
}
