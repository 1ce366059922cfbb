//! The flags that select the nodes to update or restart: `--nodes`, `--scope` and `--labels`.

use aegis_updates_api::node_ref::NodeRef;
use aegis_updates_api::plans::CreatePlan;
use aegis_updates_model::base::ids::ScopeName;
use aegis_updates_model::fleet::label::Label;
use aegis_updates_model::plans::spec::Kind;
use clap::Args;

use super::node_name;

#[derive(Debug, Args)]
pub(crate) struct NodeSelector {
    /// Select these nodes, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NODE", value_parser = node_name::as_text)]
    nodes: Option<Vec<String>>,
    /// Select the nodes of this scope
    #[arg(long, conflicts_with = "nodes", value_name = "NAME")]
    pub scope: Option<ScopeName>,
    /// Select nodes that have all these labels, such as role=replica,zone=east
    #[arg(long, value_delimiter = ',', value_name = "KEY=VALUE")]
    labels: Vec<Label>,
}

impl NodeSelector {
    /// Returns a plan request for the selected nodes, with defaults for everything else.
    pub(crate) fn into_request(self, kind: Kind) -> CreatePlan {
        CreatePlan {
            nodes: self.nodes.map(NodeRef::names),
            scope: self.scope,
            labels: self.labels,
            ..CreatePlan::new(kind)
        }
    }
}
