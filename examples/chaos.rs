//! Drives a roll through the library while its member is killed and the leader is cut off.
//!
//! Run it with `cargo run --example chaos`. The whole cluster runs in this process. See
//! `docs/reference/chaos-tests.md` to write such a test in your own crate.

use std::error::Error;
use std::time::Duration;

use aegis_updates::orchestrator::{Connection, UpdateOrchestrator};
use aegis_updates_testbed::chaos::{Behaviour, Cluster};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    println!("Starting five members");
    let mut cluster = Cluster::start(5).await?;
    let connection = Connection::members(cluster.urls().values().rev(), cluster.token(), None)?;
    let updater = UpdateOrchestrator::connect(connection).soak(Duration::from_secs(1));

    let release = cluster.publish(Behaviour::Good);
    let (version, sha256) = (release.version.to_string(), release.sha256.to_string());
    let nodes = updater.cluster_status().await?.nodes();
    let id = updater
        .create_plan(&version, &release.url, &sha256, nodes)?
        .id;
    println!("Rolling to {version} as plan {id}, which takes about a minute");

    let roll = async { Ok(updater.execute_plan(&id).await?) };
    tokio::try_join!(roll, disturb(&mut cluster, &updater, &id))?;

    println!("Plan {id} is {:?}", updater.get_plan(&id)?.status);
    for (node, running) in cluster.versions() {
        assert_eq!(running.as_ref(), Some(&version));
        println!("  {node} runs {version}");
    }
    cluster.check().await?;
    println!("No invariant was violated");
    Ok(())
}

async fn disturb(
    cluster: &mut Cluster,
    updater: &UpdateOrchestrator,
    id: &str,
) -> Result<(), Box<dyn Error>> {
    cluster.wait_for_updated(id.parse()?, 1).await?;
    let before = updater.cluster_status().await?;
    println!("Killing {}, which this program talks to", before.served_by);
    cluster.kill(&before.served_by.parse()?).await?;
    let old_leader = cluster.leader().await?;
    println!("Cutting off the leader, {old_leader}");
    cluster.partition([&old_leader])?;

    let after = updater.clone().require_quorum().cluster_status().await?;
    let new_leader = after.leader.ok_or("there is no leader")?;
    println!(
        "Handoff: {old_leader} -> {new_leader} in term {}, as {} reports",
        after.term, after.served_by
    );

    // The roll takes no further node down while the quorum has no member to spare.
    println!("Healing the cluster");
    cluster.heal().await;
    Ok(())
}
