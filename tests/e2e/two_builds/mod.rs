//! Tests a released build of aegis-updates and this build in one cluster of real daemons.
//!
//! Daemons are upgraded and downgraded host by host during rolls. In each direction, the first host
//! catches up from a Raft snapshot that the other build sends. `cluster finalize` then raises the
//! cluster version, which selects the data formats in use, to the newest. A released build that
//! does not support that version must then refuse to start.
//!
//! `cargo xtask upgrade` runs this test once for each release with stored format 2.

mod digests;
mod mixed_cluster;
mod processes;
mod raft_snapshot;

use aegis_updates_host_os::installation::marker;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::timings::Timings;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use self::digests::{Comparison, DigestPoller};
pub use self::mixed_cluster::Build;
use self::mixed_cluster::{MixedCluster, NEWEST_VERSION};
pub use self::processes::DatabasePids;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// How long a node is observed after its update. Long enough to replace a daemon meanwhile.
const SOAK: Millis = Millis(2_500);
/// Generous, because this test is not about timeouts and the machine may be busy.
const LONG_TIMEOUT: Millis = Millis(40_000);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn daemons_upgrade_and_downgrade_in_mid_roll_until_finalized() {
    let started_at = Instant::now();
    let mut timings = Timings::DEMO;
    timings.soak = SOAK;
    timings.verify = LONG_TIMEOUT;
    timings.rejoin = LONG_TIMEOUT;
    timings.health_grace = LONG_TIMEOUT;
    timings.quorum_loss_grace = LONG_TIMEOUT;
    let mut mixed = MixedCluster::form(timings).await;
    let pids = DatabasePids::watch(&mixed.cluster);
    let poller = DigestPoller::start(mixed.cluster.api.clone(), mixed.builds.subscribe());

    // Replacing a daemon must not restart its database.
    upgrade_in_mid_roll(&mut mixed).await;
    downgrade_in_mid_roll(&mut mixed).await;
    let after_rolls = pids.seen();
    println!("database PIDs after two rolls and six daemon swaps: {after_rolls:?}");
    assert!(
        after_rolls.iter().all(|pids| pids.len() == 3),
        "each database must start exactly three times: initially and once per roll"
    );
    finalize(&mut mixed).await;
    let refused_starts = check_old_daemon_refuses_to_start(&mut mixed).await;
    println!("database PIDs after finalizing: {:?}", pids.seen());
    assert_eq!(pids.seen(), after_rolls);
    // The finalized cluster can still update a node.
    let plan = mixed.begin_plan("1.3.0", &["n1"]).await;
    mixed.wait_for_completion(&plan).await;

    // Members at the same log index must have had the same state throughout.
    let comparison = poller.finish().await;
    let Comparison {
        indexes,
        across_builds: across,
        ..
    } = comparison;
    let (replaced_count, seconds) = (mixed.replaced_daemons, started_at.elapsed().as_secs());
    println!(
        "net two-builds: runs=1 violations={} seconds={seconds} faults: exchanged-daemon={replaced_count} \
         refused-start={refused_starts} covered: plans=3 compared-indexes={indexes} across-builds={across}",
        comparison.mismatches.len()
    );
    let message = format!("state digests differ: {:#?}", comparison.mismatches);
    mixed
        .ensure(comparison.mismatches.is_empty(), &message)
        .await;
    let message = format!("too few states were compared: {comparison}");
    mixed.ensure(indexes >= 10 && across >= 2, &message).await;
}

/// Upgrades every daemon during a roll. The cluster cannot be finalized until the last one is
/// upgraded.
async fn upgrade_in_mid_roll(mixed: &mut MixedCluster) {
    let plan = mixed.begin_plan("1.1.0", &NAMES).await;
    for (index, name) in NAMES.into_iter().enumerate() {
        replace_in_mid_roll(mixed, &plan, name, Build::Current).await;
        if index < 2 {
            assert_finalize_rejected(mixed, &NAMES[index + 1..]).await;
        }
    }
    mixed.wait_for_completion(&plan).await;
    wait_for_version(mixed, mixed.released_version).await;
}

/// Downgrades every daemon during a roll, which is allowed until the cluster is finalized.
async fn downgrade_in_mid_roll(mixed: &mut MixedCluster) {
    let plan = mixed.begin_plan("1.2.0", &NAMES).await;
    for (index, name) in NAMES.into_iter().enumerate() {
        replace_in_mid_roll(mixed, &plan, name, Build::Released).await;
        assert_finalize_rejected(mixed, &NAMES[..=index]).await;
    }
    mixed.wait_for_completion(&plan).await;
    wait_for_version(mixed, mixed.released_version).await;
}

/// Upgrades every daemon and finalizes the cluster at the newest version.
async fn finalize(mixed: &mut MixedCluster) {
    for name in NAMES {
        mixed.replace_daemon(name, Build::Current).await;
    }
    // Retry, because a new leader learns the hosts' versions from reports that arrive once a
    // second.
    let member = mixed.address("n1");
    let empty_body = json!({});
    let raised = mixed
        .poll_until(WAIT_TIMEOUT, "the version is raised", async |mixed| {
            let path = "/cluster/finalize";
            let response = mixed
                .request(&member, "POST", path, Some(&empty_body))
                .await?;
            response.status.is_success().then_some(response.body)
        })
        .await;
    mixed
        .ensure(
            raised["version"] == NEWEST_VERSION,
            &format!("raised: {raised}"),
        )
        .await;
    wait_for_version(mixed, NEWEST_VERSION).await;
    // Finalizing again is a no-op, and lowering the version is rejected.
    let repeated = mixed
        .post_until_available(
            "n2",
            "/cluster/finalize",
            &json!({ "version": NEWEST_VERSION }),
        )
        .await;
    let unchanged = repeated.status == 200 && repeated.body["changed"] == false;
    mixed
        .ensure(
            unchanged,
            &format!("finalizing again must be a no-op: {repeated:?}"),
        )
        .await;
    let lower = mixed
        .post_until_available(
            "n3",
            "/cluster/finalize",
            &json!({ "version": NEWEST_VERSION - 1 }),
        )
        .await;
    let is_rejected = lower.status == 409 && lower.body["code"] == "cluster_version";
    mixed
        .ensure(
            is_rejected,
            &format!("lowering the version must be rejected: {lower:?}"),
        )
        .await;
}

/// Checks that the released build cannot start after finalization. Returns how many starts it
/// refused.
///
/// The build for cluster version 1 first rejects the newer ownership marker, the file beside the database binary that names the
/// managing cluster, with exit code 78 (configuration). If an operator removes the marker, as the
/// message suggests, the build rejects the store with exit code 70 (storage). Later
/// builds know format numbers, and reject the store at once.
async fn check_old_daemon_refuses_to_start(mixed: &mut MixedCluster) -> usize {
    let refusals: &[(i32, &str)] = match mixed.released_version {
        1 => &[(78, "owner's marker"), (70, "written by a newer version")],
        NEWEST_VERSION => return 0,
        _ => &[(70, "newer")],
    };
    let host = mixed.cluster.host_mut("n2").unwrap();
    host.stop().await.unwrap();
    let marker = marker::path(&host.install_path());
    for &(code, message) in refusals {
        let mut old_daemon = Command::new(Build::Released.program());
        daemon::serve(old_daemon.as_std_mut(), &host.directory);
        old_daemon.kill_on_drop(true);
        let output = timeout(WAIT_TIMEOUT, old_daemon.output())
            .await
            .unwrap()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(message), "{stderr}");
        assert_eq!(output.status.code(), Some(code), "{stderr}");
        std::fs::remove_file(&marker).unwrap();
    }
    mixed.start("n2", Build::Current).await;
    wait_for_version(mixed, NEWEST_VERSION).await;
    refusals.len()
}

/// Replaces a daemon while `plan` runs. The first host catches up from a Raft snapshot, and the plan
/// must be in progress for it. On a busy machine the plan may end before the later hosts.
async fn replace_in_mid_roll(mixed: &mut MixedCluster, plan: &str, name: &str, build: Build) {
    let status = mixed.status(plan).await.unwrap_or_default();
    let message = format!("{plan} is {status} while the daemon on {name} is replaced");
    println!("{message}");
    if name == NAMES[0] {
        mixed.ensure(status == "InProgress", &message).await;
        raft_snapshot::replace_daemon(mixed, name, build).await;
    } else {
        mixed.replace_daemon(name, build).await;
    }
}

/// Asserts that every member rejects `finalize`, and names `old_members` as the reason.
async fn assert_finalize_rejected(mixed: &MixedCluster, old_members: &[&str]) {
    if !mixed.has_newer_version() {
        return;
    }
    for name in NAMES {
        let response = mixed
            .post_until_available(
                name,
                "/cluster/finalize",
                &json!({ "version": NEWEST_VERSION }),
            )
            .await;
        let is_listed = |node: &&str| {
            let members = response.body["details"]["members"].as_array();
            let is_node = |member: &Value| member["node"] == **node;
            members.is_some_and(|members| members.iter().any(is_node))
        };
        let as_expected = response.status == 409
            && response.body["code"] == "version_unsupported"
            && old_members.iter().all(is_listed);
        let message =
            format!("finalize at {name} must be rejected because of {old_members:?}: {response:?}");
        mixed.ensure(as_expected, &message).await;
    }
}

async fn wait_for_version(mixed: &MixedCluster, version: u32) {
    for name in NAMES {
        let member = mixed.address(name);
        let description = format!("{name} is at version {version}");
        mixed
            .poll_until(WAIT_TIMEOUT, &description, async |mixed| {
                let response = mixed.request(&member, "GET", "/cluster", None).await?;
                (response.body["version"] == version).then_some(())
            })
            .await;
    }
}
