//! The flags that say which nodes a plan is for.

use clap::Args;

use crate::api::plans::CreatePlan;
use crate::base::ids::NodeName;
use crate::fleet::label::Label;
use crate::plans::spec::Kind;

#[derive(Debug, Args)]
pub struct Chosen {
    /// Nodes; all where absent
    #[arg(long, value_delimiter = ',')]
    nodes: Option<Vec<String>>,
    /// The nodes of this scope
    #[arg(long, conflicts_with = "nodes")]
    pub scope: Option<NodeName>,
    /// Only the nodes that have each of these labels, as in role=replica,zone=east
    #[arg(long, value_delimiter = ',')]
    labels: Vec<Label>,
}

impl Chosen {
    /// A request for these nodes that says nothing more.
    pub fn plan(self, kind: Kind) -> CreatePlan {
        CreatePlan {
            nodes: self.nodes,
            scope: self.scope,
            labels: self.labels,
            ..CreatePlan::of(kind)
        }
    }
}
