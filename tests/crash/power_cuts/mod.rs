//! Cuts the power of one host, or of all hosts, in the middle of a rolling update (a plan).
//!
//! Afterwards, four invariants from `docs/internals/invariants.md` must hold:
//! - I12: every acknowledged write exists.
//! - I15: no member's Raft term has regressed.
//! - I9: the installed file is the complete old or new binary.
//! - I11: the plan ends or pauses.
//!
//! `CUTS=n` sets the number of cuts, and every fifth affects all hosts. `SEED=n` seeds their timing
//! and targets.

pub mod disks;

use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::{Journal, Record};
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::release::digest_of;
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::tally::Tally;
use aegis_updates_testbed::variables::env_number;
use aegis_updates_testbed::{scenarios, stage};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::disks::{Disks, require_loop_devices};
use crate::helpers::host;

/// The time allowed from the cut to the end of the plan. It covers three nodes and a database that
/// waits for its peers.
const PLAN_TIMEOUT: Duration = Duration::from_secs(180);
/// The maximum delay before the cut. A roll of three nodes is still in progress within this time.
const CUT_DELAY_MAX_MS: u64 = 12_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "power cuts: minutes, and loop devices; run on demand with CUTS=n SEED=n"]
async fn acknowledged_writes_survive_power_cuts() {
    require_loop_devices();
    let (cuts, seed) = (
        env_number("CUTS").unwrap_or(10),
        env_number("SEED").unwrap_or(1),
    );
    println!("CUTS={cuts} SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut tally = Tally::new("power-cuts");
    let mut cluster = stage::cluster().await;
    aegis_updates_testbed::cluster::cleanup::kill_processes_under(cluster.directory());
    let disks = Disks::mount_under(&cluster);
    for name in cluster.names() {
        cluster.start_daemon(&name).unwrap();
    }
    for cut in 0..cuts {
        let all_hosts = cut % 5 == 4;
        let outcome = run_case(&mut cluster, &disks, &mut random, cut, all_hosts).await;
        println!("cut {cut} all={all_hosts}: {outcome:?}");
        let failed = outcome.is_err();
        tally.record(if all_hosts { "all" } else { "one" }, outcome);
        if failed {
            break;
        }
    }
    drop(disks);
    // `cargo xtask suites` reads this line as the minimum number of cuts of each kind.
    println!("at least: one={} all={}", cuts - cuts / 5, cuts / 5);
    tally.finish();
}

/// Runs one plan with one power cut. Returns the plan's final status, or the violation.
async fn run_case(
    cluster: &mut Cluster,
    disks: &Disks,
    random: &mut StdRng,
    cut: u64,
    all_hosts: bool,
) -> Result<String, String> {
    // Start a plan, and let it run for a random time.
    let observer = stage::observe(cluster).await;
    let old: Vec<String> = installed_digests(cluster);
    let version = format!("1.0.{}", cut + 1);
    let (release, url) = cluster
        .publish(&Recipe::healthy(&version), &version)
        .await?;
    let mut journal = Journal::read(&cluster.api).await?;
    let first_record = journal.records.len();
    let mut body = scenarios::plan_body(cluster, &release, &url, OnNodeFailure::RollbackNode);
    body["strategy"]["rollback_notice"] = json!("2s");
    cluster.wait_for_leader().await;
    let plan = cluster.api.start_plan(&body, &version).await?;
    sleep(Duration::from_millis(
        random.random_range(0..CUT_DELAY_MAX_MS),
    ))
    .await;

    let names = cluster.names();
    let victims: Vec<String> = if all_hosts {
        names
    } else {
        vec![names[random.random_range(0..names.len())].clone()]
    };
    // This write is acknowledged just before the cut and must survive it.
    let key = format!("acknowledged-{cut}");
    let path = "/cluster/join-tokens";
    let token = cluster
        .api
        .post(path, &json!({}), &key, WAIT_TIMEOUT)
        .await?;
    journal.fetch_new().await?;
    let records_before = journal.records.clone();
    let terms_before = terms(cluster).await;
    let directories: Vec<PathBuf> = victims
        .iter()
        .map(|name| host(cluster, name).directory.clone())
        .collect();
    // Cut the power, check the installed binaries, and restart the daemons.
    disks.cut(&directories).await;
    for (installed, old) in installed_digests(cluster).iter().zip(&old) {
        if installed != old && *installed != release.sha256 {
            return Err(format!(
                "I9: {installed} is neither {old} nor {}",
                release.sha256
            ));
        }
    }
    for name in &victims {
        // The process has exited, so this only clears the testbed's handle.
        let _ = cluster.host_mut(name).unwrap().kill().await;
        cluster.start_daemon(name).unwrap();
    }
    check_writes_survived(cluster, &records_before, plan, &key, &token).await?;
    check_terms_not_regressed(cluster, &terms_before).await?;
    // The plan must end or pause. Cancel a paused plan, so that the next case can start its own.
    let (to, _) = stage::wait_for_plan_end(&mut journal, first_record, PLAN_TIMEOUT, plan).await?;
    stage::wait_all_healthy(cluster, &observer).await;
    if to == "Paused" {
        let (path, key) = (format!("/plans/{plan}/cancel"), format!("cancel-{cut}"));
        cluster
            .api
            .post(&path, &json!({}), &key, WAIT_TIMEOUT)
            .await?;
    }
    Ok(to)
}

fn installed_digests(cluster: &Cluster) -> Vec<String> {
    let hosts = cluster.hosts.iter();
    hosts.map(|host| digest_of(&host.install_path())).collect()
}

/// Checks that the plan, every record read from the journal before the cut, and the response stored
/// for the idempotency key `key` still exist (I12).
async fn check_writes_survived(
    cluster: &Cluster,
    before: &[Record],
    plan: PlanId,
    key: &str,
    token: &Value,
) -> Result<(), String> {
    cluster.wait_for_leader().await;
    let path = format!("/plans/{plan}");
    let plan_response = cluster.api.get(&path, WAIT_TIMEOUT).await;
    plan_response.map_err(|error| format!("I12: the plan is gone: {error}"))?;
    let mut journal = Journal::new(cluster.api.clone());
    wait_for(WAIT_TIMEOUT, "the journal is read", async || {
        journal.fetch_new().await.ok()?;
        (journal.records.len() >= before.len()).then_some(())
    })
    .await;
    for (earlier, current) in before.iter().zip(&journal.records) {
        if (earlier.position, &earlier.fact) != (current.position, &current.fact) {
            return Err(format!("I12: {earlier:?} has become {current:?}"));
        }
    }
    let replayed = cluster
        .api
        .post("/cluster/join-tokens", &json!({}), key, WAIT_TIMEOUT)
        .await?;
    if replayed["id"] == token["id"] {
        Ok(())
    } else {
        Err(format!(
            "I12: {token} was acknowledged, but repeating the write returned {replayed}"
        ))
    }
}

/// Returns each member's Raft term, or 0 if the member does not respond.
async fn terms(cluster: &Cluster) -> Vec<u64> {
    let mut terms = Vec::new();
    for host in &cluster.hosts {
        let member = host.ports.api.address();
        let path = "/cluster?consistency=local";
        let response = cluster.api.request(&member, "GET", path, None, None).await;
        terms.push(
            response
                .ok()
                .and_then(|response| response.body["term"].as_u64())
                .unwrap_or(0),
        );
    }
    terms
}

/// Checks the externally visible part of I15: no member's term is lower than before the cut.
async fn check_terms_not_regressed(cluster: &Cluster, before: &[u64]) -> Result<(), String> {
    let after = wait_for(WAIT_TIMEOUT, "every member responds", async || {
        let terms = terms(cluster).await;
        terms.iter().all(|term| *term > 0).then_some(terms)
    })
    .await;
    if after
        .iter()
        .zip(before)
        .all(|(after, before)| after >= before)
    {
        Ok(())
    } else {
        Err(format!("I15: terms {before:?} became {after:?}"))
    }
}
