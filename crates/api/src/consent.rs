//! The consent that a plan lacks, according to its hosts' forecasts.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::ids::NodeName;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::member::PreviewNode;

/// The options without which the hosts of `nodes` refuse a plan. An option covers its whole plan, so the
/// narrowest request that proceeds selects only these nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MissingConsent {
    /// The nodes that need exactly these options.
    pub nodes: Vec<NodeName>,
    /// The data models to add to the request's `accept_loss`.
    pub accept_loss: BTreeSet<String>,
    /// Whether the request needs `skip_rehearsal`.
    pub skip_rehearsal: bool,
}

impl MissingConsent {
    /// Groups the nodes whose hosts would refuse the plan by the options that they need.
    pub fn find(waves: &[Vec<PreviewNode>]) -> Vec<Self> {
        let nodes = waves.iter().flatten();
        let refusing = nodes.filter(|it| !it.already_there && it.forecast.is_refusal());
        let mut groups = BTreeMap::<(BTreeSet<String>, bool), Vec<NodeName>>::new();
        for node in refusing {
            let models = node.forecast.losses().map(str::to_owned).collect();
            let options = (models, node.forecast.cannot_rehearse);
            groups.entry(options).or_default().push(node.node.clone());
        }
        groups
            .into_iter()
            .map(|((accept_loss, skip_rehearsal), nodes)| Self {
                nodes,
                accept_loss,
                skip_rehearsal,
            })
            .collect()
    }
}
