//! Injects a round's faults and heals them.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::credentials::{self, CA_FILE, ENVIRONMENT_FILE, NEW_PASSWORD};
use super::members::SAMPLE_INTERVAL;
use super::round::{REQUEST_TIMEOUT, Round};
use super::script::{Fault, FaultKind};
use crate::etcd::client;
use crate::profiles::etcd;
use crate::profiles::lab::{NODES, ip};
use crate::rounds::data::processes;
use crate::rounds::harness::hosts::{MEMBER_PORT, group, run_tool};
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase};

const START_DELAY: Duration = Duration::from_secs(4);

pub async fn inject(round: &Round, fault: Fault) {
    round.reach(fault.moment).await;
    let (lab, timeline) = (&round.lab, &round.lab.timeline);
    let announce = || {
        timeline.log(format!("{fault:?}"));
        round
            .history
            .borrow_mut()
            .injected
            .insert(format!("{:?}", fault.kind));
    };
    match fault.kind {
        FaultKind::Alarm => {
            for node in NODES.repeat(2) {
                if client::status(&etcd::address(node)).await.is_some()
                    && etcd::put_large_value(lab, node).await.is_err()
                    && alarms(node).await.is_some_and(|alarms| !alarms.is_empty())
                {
                    announce();
                    sleep(fault.duration).await;
                    break;
                }
            }
            on_any_member(round, disarm).await;
        }
        FaultKind::AbsentVoter => {
            for node in NODES.repeat(2) {
                call(
                    node,
                    "cluster/member/add",
                    json!({ "peerURLs": [etcd::peer_url(NODES.len())] }),
                )
                .await;
                if absent_voters(node)
                    .await
                    .is_some_and(|voters| !voters.is_empty())
                {
                    announce();
                    let since = timeline.now();
                    sleep(fault.duration).await;
                    round.history.borrow_mut().voter_absence = since..timeline.now();
                    break;
                }
            }
            on_any_member(round, remove_voter).await;
        }
        FaultKind::Partition => {
            run_tool("nft", &[&partition_rules(fault.node)]);
            announce();
            sleep(fault.duration).await;
            run_tool("nft", &["delete table ip partition"]);
        }
        FaultKind::RenewedCertificate => {
            let authority = credentials::issue_certificates(lab);
            announce();
            sleep(fault.duration).await;
            credentials::distribute(lab, CA_FILE, &authority);
        }
        FaultKind::ChangedPassword => {
            on_any_member(round, async |node| {
                credentials::change_password(node)
                    .await
                    .map(|()| announce())
            })
            .await;
            sleep(fault.duration).await;
            credentials::distribute(
                lab,
                ENVIRONMENT_FILE,
                &credentials::environment(NEW_PASSWORD),
            );
        }
        FaultKind::SlowStarts => delay_starts(fault.duration, announce).await,
        FaultKind::KilledDaemon => {
            lab.hosts.kill_daemon(fault.node);
            announce();
            sleep(fault.duration).await;
            lab.hosts.start_daemon(fault.node);
        }
    }
    timeline.log(format!("ended: {:?}", fault.kind));
    round.history.borrow_mut().ended_faults += 1;
}

/// Cuts a host's daemon and member off from the other hosts. Clients still reach it.
fn partition_rules(node: usize) -> String {
    let mut rules = "add table ip partition; \
                     add chain ip partition output { type filter hook output priority 0; }"
        .to_owned();
    for other in NODES.into_iter().filter(|other| *other != node) {
        for (from, to) in [(node, other), (other, node)] {
            let rule = format!("add rule ip partition output meta skgid {}", group(from));
            rules += &format!(
                "; {rule} ip daddr {} drop; {rule} tcp dport {} drop",
                ip(to),
                MEMBER_PORT + to
            );
        }
    }
    rules
}

/// Freezes each new member process for a while, as if it had a large database to load.
async fn delay_starts(duration: Duration, announce: impl Fn()) {
    let pids = || processes::by_name().into_values().map(|(pid, _)| pid);
    let (mut known, deadline) = (Vec::from_iter(pids()), Instant::now() + duration);
    let mut resumptions = tokio::task::JoinSet::new();
    while Instant::now() < deadline {
        for pid in pids() {
            if !known.contains(&pid) && processes::signal(pid, Signal::STOP) {
                known.push(pid);
                announce();
                resumptions.spawn(async move {
                    sleep(START_DELAY).await;
                    processes::signal(pid, Signal::CONT);
                });
            }
        }
        sleep(SAMPLE_INTERVAL).await;
    }
    resumptions.join_all().await;
}

/// Tries one member after another, because the request needs etcd's quorum.
async fn on_any_member(round: &Round, request: impl AsyncFn(usize) -> Option<()>) {
    for node in NODES.into_iter().cycle() {
        if round.lab.timeline.phase() == Phase::Ended || request(node).await.is_some() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn alarms(node: usize) -> Option<Vec<Value>> {
    let response = call(node, "maintenance/alarm", json!({})).await?;
    Some(response["alarms"].as_array().cloned().unwrap_or_default())
}

async fn disarm(node: usize) -> Option<()> {
    for mut alarm in alarms(node).await? {
        alarm["action"] = json!("DEACTIVATE");
        call(node, "maintenance/alarm", alarm).await?;
    }
    alarms(node).await?.is_empty().then_some(())
}

async fn absent_voters(node: usize) -> Option<Vec<Value>> {
    let response = call(node, "cluster/member/list", json!({})).await?;
    let members = response["members"].as_array()?.iter();
    Some(
        members
            .filter(|member| member["name"].is_null())
            .map(|member| member["ID"].clone())
            .collect(),
    )
}

async fn remove_voter(node: usize) -> Option<()> {
    // The member list can be stale until a linearizable read has returned.
    call(node, "kv/range", json!({ "key": "AA==" })).await?;
    for id in absent_voters(node).await? {
        call(node, "cluster/member/remove", json!({ "ID": id })).await?;
    }
    Some(())
}

async fn call(node: usize, path: &str, body: Value) -> Option<Value> {
    client::call(&etcd::address(node), path, body, REQUEST_TIMEOUT).await
}
