//! Membership changes that the tests inject as faults during a rolling update: adding a host,
//! removing a host, and restarting a removed host under its old member ID.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::programs::words;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::fault_cluster::{EXTRA_HOST, FaultCluster};
use super::faults::wait_for_api;
use super::runner::SETTLE_TIMEOUT;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a removed host runs under its old ID. Several times the longest election timeout.
const OLD_ID_RUN_TIME: Duration = Duration::from_secs(8);
/// The error that a member returns to a non-member.
const NOT_A_MEMBER: &str = "not a member of this cluster; if this host was removed";
/// The exit status of `serve` if its store must not be used.
const STORAGE_EXIT: &str = "exit status: 70";

/// Joins the extra host, and waits until its daemon responds. The cluster adds it later, when no
/// node is being updated.
pub async fn add_extra_host(test_cluster: &mut FaultCluster) -> Result<(), String> {
    let extra_host = test_cluster
        .extra_host
        .take()
        .ok_or("no extra host exists")?;
    test_cluster.cluster.hosts.push(extra_host);
    join(test_cluster, EXTRA_HOST).await?;
    test_cluster.start(EXTRA_HOST).await;
    wait_for_api(test_cluster, EXTRA_HOST).await
}

/// Waits until the extra host is a learner, then removes it and kills its processes.
pub async fn remove_extra_host(test_cluster: &mut FaultCluster) -> Result<(), String> {
    let became_learner = retry_until_ok(async || {
        let learners = count_members(test_cluster, "learners").await?;
        let message = format!("{EXTRA_HOST} was not admitted: {learners} learners");
        (learners == 1).then_some(()).ok_or(message)
    });
    became_learner.await?;
    remove(test_cluster, EXTRA_HOST).await?;
    test_cluster.kill(EXTRA_HOST).await;
    let host = test_cluster.cluster.host(EXTRA_HOST)?;
    kill_processes_under(&host.directory);
    test_cluster
        .cluster
        .hosts
        .retain(|host| host.name != EXTRA_HOST);
    test_cluster.refresh_pids();
    Ok(())
}

/// Chooses the node to remove. It is never the node being updated or the first host, which holds
/// the key of the cluster's certificate authority. The leader is the last choice; it transfers
/// leadership when it is stopped or removed.
pub fn choose_node_to_remove(
    test_cluster: &FaultCluster,
    updating: &str,
    leader: Option<&str>,
) -> String {
    let names = test_cluster.cluster.names();
    let mut candidates: Vec<String> = names
        .into_iter()
        .skip(1)
        .filter(|name| name != updating)
        .collect();
    candidates.sort_by_key(|name| Some(name.as_str()) == leader);
    candidates.swap_remove(0)
}

/// Removes a running member as soon as the cluster allows it, and rejoins it. Returns the time of
/// the removal.
pub async fn remove_and_rejoin(
    test_cluster: &mut FaultCluster,
    observer: &Observer,
    name: &str,
) -> Result<u64, String> {
    remove(test_cluster, name).await?;
    let from_ms = test_cluster.cluster.tools.clock.now_ms();
    rejoin(test_cluster, observer, name).await?;
    Ok(from_ms)
}

/// Stops and removes a member, checks that it is rejected with its old data directory, and rejoins
/// it.
pub async fn restart_removed_and_rejoin(
    test_cluster: &mut FaultCluster,
    observer: &Observer,
    name: &str,
) -> Result<(), String> {
    let stopped = test_cluster.cluster.host_mut(name).unwrap().stop().await;
    stopped.map_err(|why| why.to_string())?;
    remove(test_cluster, name).await?;
    let rejection_check = check_old_id_rejected(test_cluster, name).await;
    rejoin(test_cluster, observer, name).await?;
    rejection_check
}

/// Starts a removed member. Checks that it logs the rejection, serves no cluster reads, and changes
/// neither the membership nor the leader.
async fn check_old_id_rejected(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    let log = test_cluster.cluster.host(name).unwrap().daemon_log();
    let log_offset = fs::read_to_string(&log).unwrap_or_default().len();
    let mut journal = Journal::read(test_cluster.api()).await?;
    let first_record = journal.records.len();
    let before = members(test_cluster).await?;
    test_cluster.start(name).await;
    sleep(OLD_ID_RUN_TIME).await;
    let after = members(test_cluster).await?;
    if before != after {
        return Err(format!(
            "the membership changed while {name} ran under its old ID: {before:?} became {after:?}"
        ));
    }
    let text = fs::read_to_string(&log).unwrap_or_default();
    let text = text.get(log_offset..).unwrap_or_default();
    if !text.contains(NOT_A_MEMBER) {
        return Err(format!("{name} was not notified of its removal"));
    }
    // The daemon may exit because it must not use its store. If it stays up, it must serve no
    // reads.
    let host = test_cluster.cluster.host_mut(name).unwrap();
    if let Some(exit) = host.unexpected_exit() {
        return if exit.contains(STORAGE_EXIT) {
            Ok(())
        } else {
            Err(exit)
        };
    }
    let member = host.ports.api.address();
    let request = test_cluster
        .api()
        .request(&member, "GET", "/cluster", None, None);
    if let Ok(response) = request.await
        && response.status.is_success()
    {
        return Err(format!(
            "{name} was removed, but returned {}",
            response.body
        ));
    }
    // Retry, because an election counts as expected only once a later journal record shows its
    // reason.
    retry_until_ok(async || {
        journal.fetch_new().await?;
        unexpected_election(&journal, first_record).map_or(Ok(()), Err)
    })
    .await
    .map_err(|why| format!("while {name} ran under its old ID: {why}"))
}

/// Describes a Raft term opened since `first_record` of the journal, unless it came from the
/// leadership transfer that precedes the leader's own update.
fn unexpected_election(journal: &Journal, first_record: usize) -> Option<String> {
    let new_records = || journal.records[first_record..].iter();
    let opened = new_records().filter(|record| matches!(record.fact, Fact::TermOpened { .. }));
    opened
        .filter(|opened| {
            let terms = journal.records.iter().map(|record| record.term);
            let previous_term = terms.filter(|term| *term < opened.term).max();
            let previous_leader = previous_term.and_then(|term| journal.leader_of(term));
            // After such a transfer, the new leader allows the previous leader's node to update,
            // which `Granted` records.
            !new_records().any(|record| match &record.fact {
                Fact::Granted { node, .. } => {
                    record.term == opened.term && Some(node) == previous_leader
                }
                _ => false,
            })
        })
        .map(|opened| format!("term {} was opened by an unexpected election", opened.term))
        .next()
}

/// Kills the host's processes, deletes its data directory, joins it as a new member, and waits
/// until it is a voter.
async fn rejoin(
    test_cluster: &mut FaultCluster,
    observer: &Observer,
    name: &str,
) -> Result<(), String> {
    test_cluster.kill(name).await;
    let host = test_cluster.cluster.host(name).unwrap();
    kill_processes_under(&host.directory);
    let data = host.directory.join("updater");
    fs::remove_dir_all(&data).map_err(|why| format!("{}: {why}", data.display()))?;
    join(test_cluster, name).await?;
    test_cluster.start(name).await;
    wait_for_api(test_cluster, name).await?;
    let became_voter = retry_until_ok(async || {
        let voters = count_members(test_cluster, "voters").await?;
        let message = format!("{name} rejoined, but there are {voters} voters");
        (voters == test_cluster.cluster.hosts.len())
            .then_some(())
            .ok_or(message)
    });
    became_voter.await?;
    stage::wait_all_healthy(&test_cluster.cluster, observer).await;
    Ok(())
}

async fn join(test_cluster: &FaultCluster, name: &str) -> Result<(), String> {
    let host = test_cluster.cluster.host(name)?;
    let key = format!("join-{name}-{}", test_cluster.cluster.tools.clock.now_ms());
    let path = "/cluster/join-tokens";
    let token = test_cluster
        .api()
        .post(path, &json!({}), &key, WAIT_TIMEOUT)
        .await?;
    let secret = token["secret"]
        .as_str()
        .ok_or("the response contains no join token")?;
    // The same host may retry with the same token.
    retry_until_ok(async || {
        let output = host
            .join(test_cluster.cluster.tools.command(), secret)
            .await?;
        let text = words(&output);
        output.status.success().then_some(()).ok_or_else(|| {
            let status = output.status;
            format!("{name} failed to join: {status}, {text}")
        })
    })
    .await
}

/// Asks another member to remove the node, and retries until that succeeds.
async fn remove(test_cluster: &FaultCluster, name: &str) -> Result<(), String> {
    let mut others = test_cluster.cluster.hosts.iter();
    let other = others.find(|host| host.name != name).unwrap();
    let member = other.ports.api.address();
    let path = format!("/cluster/members/{name}");
    let mut rejections = BTreeSet::new();
    let result = retry_until_ok(async || {
        // An earlier request may have succeeded even though its response was lost.
        if !members(test_cluster).await?.contains(name) {
            return Ok(());
        }
        let request = test_cluster
            .api()
            .request(&member, "DELETE", &path, None, None)
            .await;
        let response = request.map_err(|why| why.to_string())?;
        let removal = response.into_success(&format!("DELETE {path}"));
        removal.map(drop).map_err(|why| {
            rejections.insert(why.to_string());
            why.to_string()
        })
    })
    .await;
    rejections
        .iter()
        .for_each(|response| println!("  {response}"));
    result
}

async fn members(test_cluster: &FaultCluster) -> Result<BTreeSet<String>, String> {
    let response = test_cluster
        .api()
        .get("/cluster/members", WAIT_TIMEOUT)
        .await?;
    let members = response["members"].as_array().into_iter().flatten();
    let names = members.filter_map(|member| member["node"].as_str());
    Ok(names.map(str::to_owned).collect())
}

async fn count_members(test_cluster: &FaultCluster, role: &str) -> Result<usize, String> {
    let response = test_cluster.api().get("/cluster", WAIT_TIMEOUT).await?;
    Ok(response[role].as_array().map_or(0, Vec::len))
}

/// Retries until `attempt` succeeds, and returns the last error on a timeout. The timeout is that
/// of a whole plan, because a membership change waits for any node that is being updated.
async fn retry_until_ok(
    mut attempt: impl AsyncFnMut() -> Result<(), String>,
) -> Result<(), String> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        match attempt().await {
            Ok(()) => return Ok(()),
            Err(why) if Instant::now() >= deadline => return Err(why),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}
