//! Shows the orchestrator API. It runs a rolling update of the named database nodes and prints the
//! resulting versions. Run it on a cluster host:
//!
//! ```sh
//! cargo run --example orchestrator -- VERSION URL SHA256 NODE...
//! ```

use std::error::Error;

use aegis_updates::orchestrator::{ClusterNode, UpdateOrchestrator};
use aegis_updates::version::cluster_versions;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [version, url, sha256, names @ ..] = arguments.as_slice() else {
        return Err("usage: orchestrator VERSION URL SHA256 NODE...".into());
    };
    let nodes = names.iter().map(|name| ClusterNode {
        node_id: name.clone(),
        name: name.clone(),
        address: String::new(),
        is_leader: false,
    });

    // Empty paths select this host's only cluster.
    let orchestrator = UpdateOrchestrator::new("", "");
    let plan = orchestrator.create_plan(version, url, sha256, nodes.collect())?;
    orchestrator.execute_plan(&plan.id).await?;
    println!("{}: {:?}", plan.id, orchestrator.get_plan(&plan.id)?.status);

    for node in cluster_versions().await?.nodes {
        let version = node.version.as_deref().unwrap_or("unknown");
        println!("{}: {version}", node.name);
    }
    Ok(())
}
