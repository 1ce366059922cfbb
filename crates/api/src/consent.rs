//! The consent that a plan lacks, according to its hosts' forecasts or refusals.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::findings::FindingKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::member::PreviewNode;
use crate::plan::Plan;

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
        Self::group(refusing.map(|node| Self {
            nodes: vec![node.node.clone()],
            accept_loss: node.forecast.losses().map(str::to_owned).collect(),
            skip_rehearsal: node.forecast.cannot_rehearse,
        }))
    }

    /// Groups the nodes whose hosts have refused the plan by the options that they last asked for.
    pub fn of_plan(plan: &Plan) -> Vec<Self> {
        let policy = plan.data_policy.clone().unwrap_or_default();
        Self::group(plan.nodes.iter().filter_map(|node| {
            node.findings.iter().rev().find_map(|it| match &it.kind {
                FindingKind::Refused {
                    accept_loss,
                    skip_rehearsal,
                } => Some(Self {
                    nodes: vec![node.node.clone()],
                    accept_loss: accept_loss - &policy.for_node(&node.node).accept_loss,
                    skip_rehearsal: *skip_rehearsal && !policy.skip_rehearsal,
                }),
                _ => None,
            })
        }))
    }

    /// Merges the entries that need the same options, and drops those that need none.
    fn group(entries: impl Iterator<Item = Self>) -> Vec<Self> {
        let mut groups = BTreeMap::<(BTreeSet<String>, bool), Vec<NodeName>>::new();
        for entry in entries.filter(|it| it.skip_rehearsal || !it.accept_loss.is_empty()) {
            let options = (entry.accept_loss, entry.skip_rehearsal);
            groups.entry(options).or_default().extend(entry.nodes);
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
