//! Sets and removes a node's labels, which select nodes for new plans. Existing plans keep their
//! nodes.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::LABELS_MAX;
use aegis_updates_model::fleet::label::Label;
use serde::{Deserialize, Serialize};

use crate::journal::fact::Fact;
use crate::state_machine::apply::Context;
use crate::state_machine::commands::{Apply, Proposer};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::{Reply, State};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelNode {
    pub node: NodeName,
    pub set: Vec<Label>,
    /// The keys of the labels to remove.
    pub remove: Vec<NodeName>,
}

impl Apply for LabelNode {
    fn proposer(&self) -> Proposer<'_> {
        Proposer::Client
    }

    fn apply(&self, state: &mut State, context: &mut Context<'_>) -> Result<Reply, Refusal> {
        let Self { node, set, remove } = self;
        let current_labels = &state.node(node)?.labels;
        let mut labels = current_labels.clone();
        labels.retain(|key, _| !remove.contains(key));
        labels.extend(set.iter().cloned().map(|Label { key, value }| (key, value)));
        if labels.len() > LABELS_MAX {
            return Err(Refusal::TooManyLabels { limit: LABELS_MAX });
        }
        if labels == *current_labels {
            return Ok(Reply::Unchanged);
        }
        let row = state.node_mut(node)?;
        row.labels = labels;
        context.facts.push(Fact::NodeLabelled {
            node: node.clone(),
            labels: row.labels().iter().map(Label::to_string).collect(),
        });
        Ok(Reply::Done)
    }
}
