//! Crashes a real daemon at each fail point that it reaches during a node's update. After a restart
//! of the daemon, the plan must complete in time (invariant I11).

use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::release::digest_of;
use aegis_updates_testbed::tally::Tally;

use super::control;
use super::labels::{Scenario, selected_labels};
use crate::helpers;
use crate::helpers::host;

/// The time allowed from the crash to the end of the plan.
const PLAN_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of cases to run on one cluster before forming a new one, because logs and saved
/// binaries accumulate.
const CASES_PER_CLUSTER: usize = 25;
/// The trial run of a new binary may exit before the daemon records its process, which skips some
/// fail points. The test then retries.
const TRIES_MAX: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow sweep: cargo xtask test --real"]
async fn roll_recovers_from_each_fail_point() {
    let mut tally = Tally::new("fail-points-roll");
    let cases =
        selected_labels(|scenario| matches!(scenario, Scenario::Roll(_) | Scenario::Handoff));
    for batch in cases.chunks(CASES_PER_CLUSTER) {
        sweep(batch, &mut tally).await;
    }
    tally.finish();
}

/// Runs the cases in turn, and reuses the cluster for as long as they succeed.
async fn sweep(cases: &[(&'static str, Scenario)], tally: &mut Tally) {
    let mut reusable_cluster = None;
    // Every attempt uses a higher version.
    let mut number = 0;
    for (label, scenario) in cases {
        let mut outcome = Err(String::new());
        for _ in 0..TRIES_MAX {
            let mut cluster = match reusable_cluster.take() {
                Some(cluster) => cluster,
                None => control::cluster().await,
            };
            outcome = run_case(&mut cluster, label, *scenario, number).await;
            number += 1;
            println!("{label:<24}{outcome:?}");
            match &outcome {
                Ok(_) => reusable_cluster = Some(cluster),
                Err(error) if error.starts_with(control::NOT_REACHED) => continue,
                // After a violation, further results from this cluster would be meaningless.
                Err(_) => println!(
                    "the cluster's directory is kept at {}",
                    cluster.keep_directory().display()
                ),
            }
            break;
        }
        tally.record(label, outcome);
    }
}

/// Updates one node with a crash at `label`, and returns the plan's final status.
async fn run_case(
    cluster: &mut Cluster,
    label: &str,
    scenario: Scenario,
    number: usize,
) -> Result<String, String> {
    // Publish a new release, and note where the journal ends.
    let observer = stage::observe(cluster).await;
    let (updated_node, crashing_node) = choose_nodes(cluster, scenario, number).await;
    let version = format!("1.0.{}", number + 1);
    let (release, url) = cluster
        .publish(&Recipe::healthy(&version), &version)
        .await?;
    let old_digest = digest_of(&host(cluster, &updated_node).install_path());
    let mut journal = Journal::read(&cluster.api).await?;
    let first_record = journal.records.len();
    // Arm the fail point, start the plan, and wait for the crash.
    let directory = host(cluster, &crashing_node).directory.clone();
    let hit_count = match scenario {
        Scenario::Roll(hit_count) => hit_count,
        _ => 1,
    };
    control::arm(&directory, label, hit_count);
    let plan = helpers::start_plan(cluster, &release, &url, &updated_node).await;
    control::wait_for_crash(
        cluster.host_mut(&crashing_node).unwrap(),
        label,
        WAIT_TIMEOUT,
    )
    .await?;
    // The crash must leave the old or the new binary installed. Restart the daemon, and wait for
    // the journal event (`Fact`) that ends or pauses the plan.
    let allowed_digests = [old_digest.as_str(), release.sha256.as_str()];
    control::check_installed(host(cluster, &updated_node), &allowed_digests)?;
    cluster.start_daemon(&crashing_node).unwrap();
    let (to, detail) =
        stage::wait_for_plan_end(&mut journal, first_record, PLAN_TIMEOUT, plan).await?;
    // The crash of one daemon must never make a plan abandon a good release.
    if to != "Completed" {
        return Err(format!("the plan ended as {to}: {detail:?}"));
    }
    control::check_installed(host(cluster, &updated_node), &[&release.sha256])?;
    stage::wait_all_healthy(cluster, &observer).await;
    check_binaries(&observer, &allowed_digests, &updated_node)?;
    control::wait_until_members_agree(cluster).await;
    Ok(to)
}

/// Checks that every database process of the updated node ran the old or the new binary (invariant
/// I5).
fn check_binaries(observer: &Observer, allowed: &[&str], updated_node: &str) -> Result<(), String> {
    let observations = observer.observations();
    let unknown = observations.processes.iter().find(|process| {
        let digest = process.digest.as_deref();
        process.database == updated_node && digest.is_some_and(|digest| !allowed.contains(&digest))
    });
    match unknown {
        None => Ok(()),
        Some(process) => Err(format!("I5: an unknown binary ran: {process:?}")),
    }
}

/// Returns the node to update and the node whose daemon crashes. They are the same, and alternate
/// between a follower and the leader. In `Handoff`, the leader's node is updated and a follower
/// crashes during the leadership transfer.
async fn choose_nodes(cluster: &Cluster, scenario: Scenario, number: usize) -> (String, String) {
    let leader = cluster.wait_for_leader().await;
    let follower = cluster.others(&leader).remove(0);
    match scenario {
        Scenario::Handoff => (leader, follower),
        _ if number.is_multiple_of(2) => (follower.clone(), follower),
        _ => (leader.clone(), leader),
    }
}
