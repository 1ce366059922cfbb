//! Cuts off the leader in the middle of a roll, and prints how another member takes over.
//!
//! Run it with `cargo run --example chaos`. The whole cluster runs in this process. See
//! `docs/reference/chaos-tests.md` to write such a test in your own crate.

use aegis_updates_testbed::chaos::{Behaviour, Cluster, Error, Status};

#[tokio::main]
async fn main() -> Result<(), Error> {
    println!("Starting three members");
    let mut cluster = Cluster::start(3).await?;
    let mut printed = cluster.journal().len();

    println!("Rolling from 1.0.0 to 1.1.0");
    let plan = cluster.roll(Behaviour::Good).await?;
    cluster.wait_for_updated(plan, 1).await?;
    let old_leader = cluster.leader().await?;
    print_new_records(&cluster, &mut printed);

    println!("Cutting off the leader, {old_leader}");
    cluster.partition([&old_leader])?;
    let new_leader = cluster.leader().await?;
    print_new_records(&cluster, &mut printed);
    println!("Handoff: {old_leader} -> {new_leader}");

    println!("Healing the network");
    cluster.heal().await;
    let status = cluster.wait_for_plan(plan).await?;
    let invariants = cluster.check().await;
    print_new_records(&cluster, &mut printed);

    invariants?;
    assert_eq!(status, Status::Completed);
    println!("The roll completed, and no invariant was violated");
    Ok(())
}

fn print_new_records(cluster: &Cluster, printed: &mut usize) {
    let journal = cluster.journal();
    for record in &journal[*printed..] {
        if let Some(sentence) = record.fact.sentence() {
            println!("  term {}: {sentence}", record.term);
        }
    }
    *printed = journal.len();
}
