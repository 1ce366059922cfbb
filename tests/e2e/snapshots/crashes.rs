//! Tests that a state snapshot survives the loss of a member, on three real daemons. In a state
//! snapshot, the members compare digests of their state while a write fence rejects writes.
//!
//! The test kills or freezes the leader, or the follower that proposed the snapshot, at each step.
//! The snapshot must still commit, and the fence must be lifted. The network links are delayed
//! until the crash, so that each step lasts long enough to be observed.

use std::time::Duration;

use aegis_updates_api::snapshots::{Snapshot, SnapshotStatus, Snapshots};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::SnapshotId;
use aegis_updates_testbed::api::{self, Api};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::trace::TraceEvent;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{check_fences, clients, fence_event, wait_for_end, write};
use crate::quorum_loss::{StopMode, resume_daemons, stop_daemons};
use crate::roll_tracker::NAMES;
use crate::rounds::fault_cluster::FaultCluster;

/// The one-way link delay. A response must still arrive well within a heartbeat.
const DELAY: Duration = Duration::from_millis(25);
const HEARTBEAT: Millis = Millis(250);
/// Delay between two writes to one member.
const WRITE_INTERVAL: Duration = Duration::from_millis(60);
/// The maximum number of snapshots per test case. A step may pass between two polls, in which case
/// the test takes another snapshot.
const TRIES_MAX: usize = 20;

/// The steps of a snapshot at which a member is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The snapshot is in the log, and waits for the database backups.
    Proposed,
    /// The write fence is up, and no member has reported its digest.
    Fenced,
    /// One member has reported its digest, which is not a majority.
    OneDigest,
    Committed,
}

/// The member that is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Leader,
    Proposer,
}

impl Step {
    fn from_snapshot(snapshot: &Snapshot) -> Self {
        match snapshot.status {
            SnapshotStatus::Waiting => Self::Proposed,
            SnapshotStatus::Fenced if snapshot.members.is_empty() => Self::Fenced,
            SnapshotStatus::Fenced => Self::OneDigest,
            SnapshotStatus::Committed => Self::Committed,
            SnapshotStatus::Aborted => panic!("{snapshot:?}"),
        }
    }
}

/// Returns the newest snapshot in the local state of the member that `api` calls.
async fn newest_local_snapshot(api: &Api) -> Option<Snapshot> {
    let path = "/snapshots?consistency=local";
    let response = api.request(&api.members[0], "GET", path, None, None).await;
    let listing: Snapshots = api::parse(response.ok()?.body).ok()?;
    listing.snapshots.into_iter().next()
}

struct Fixture {
    test_cluster: FaultCluster,
    /// One client for each member.
    readers: [Api; 3],
    /// One `Fence` event for each snapshot taken so far.
    fences: Vec<TraceEvent>,
}

impl Fixture {
    /// Takes one snapshot, and stops the victim as soon as it shows `step`. Returns `false` if the
    /// step was missed.
    async fn interrupt_snapshot(&mut self, victim: Victim, mode: StopMode, step: Step) -> bool {
        // Assign the roles: the leader, the follower that proposes, and a third member that stays
        // up.
        let leader_index = self.test_cluster.cluster.wait_for_leader().await;
        let leader_index = NAMES.iter().position(|name| *name == leader_index).unwrap();
        let (proposer, bystander) = ((leader_index + 1) % 3, (leader_index + 2) % 3);
        let victim_index = match victim {
            Victim::Leader => leader_index,
            Victim::Proposer => proposer,
        };
        let id = SnapshotId(self.fences.len() as u64 + 1);
        let mut api = self.test_cluster.api().clone();
        api.members = [proposer, bystander]
            .map(|host| api.members[host].clone())
            .into();
        self.test_cluster.links.delay(DELAY);
        // Propose the snapshot. If the proposer goes down, the client retries at the third member
        // with the same idempotency key.
        let proposal = tokio::spawn(async move {
            // Request database backups only if the test must observe `Proposed`, which waits for
            // them.
            let body = json!({ "databases": step == Step::Proposed });
            api.post("/snapshots", &body, &id.to_string(), WAIT_TIMEOUT)
                .await
        });
        // Stop the victim if it shows the step. If the step was missed, `victims` is empty.
        let observed_step = wait_for(WAIT_TIMEOUT, "the step is reached", async || {
            let newest = newest_local_snapshot(&self.readers[victim_index]).await;
            let observed_step = Step::from_snapshot(&newest.filter(|newest| newest.id == id)?);
            [step, Step::Committed]
                .contains(&observed_step)
                .then_some(observed_step)
        })
        .await;
        let caught_step = observed_step == step;
        let victims = Vec::from_iter(caught_step.then(|| NAMES[victim_index].to_owned()));
        stop_daemons(&mut self.test_cluster.cluster, &victims, mode).await;
        self.test_cluster.links.heal();
        self.assert_progress_without_victim(bystander, step).await;
        // Once the victim is back, it must also see the snapshot committed, with no diverged
        // member.
        resume_daemons(&mut self.test_cluster.cluster, &victims, mode).await;
        self.test_cluster.refresh_pids();
        let response = proposal.await.unwrap().unwrap();
        assert_eq!(response["snapshot"]["id"], json!(id));
        let finished = wait_for_end(&self.readers[victim_index], id).await;
        assert_eq!(
            (finished.status, finished.differ.len()),
            (SnapshotStatus::Committed, 0)
        );
        self.fences.push(fence_event(&finished));
        caught_step
    }

    /// Asserts that another member accepts writes while the victim is down. The snapshot must also
    /// commit, unless it is waiting for the victim's backup.
    async fn assert_progress_without_victim(&self, bystander: usize, step: Step) {
        let api = &self.readers[bystander];
        let id = SnapshotId(self.fences.len() as u64 + 1);
        if step != Step::Proposed {
            assert_eq!(
                wait_for_end(api, id).await.status,
                SnapshotStatus::Committed
            );
        }
        let mut tries = 0;
        wait_until(WAIT_TIMEOUT, "a write is acknowledged", async || {
            tries += 1;
            let event = write(api, &api.members[0], format!("after-{id}-{tries}")).await;
            matches!(event, Some(TraceEvent::TokenRequested { status: 201, .. }))
        })
        .await;
    }
}

/// Sends writes to one member until cancelled, and returns a record of each response.
async fn write_until_stopped(api: Api, host: usize, stop: CancellationToken) -> Vec<TraceEvent> {
    let (mut events, mut number) = (Vec::new(), 0);
    while !stop.is_cancelled() {
        number += 1;
        events.extend(write(&api, &api.members[0], format!("w-{host}-{number}")).await);
        sleep(WRITE_INTERVAL).await;
    }
    events
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn fence_is_lifted_after_crash_at_any_step() {
    let timings = Timings {
        heartbeat: HEARTBEAT,
        ..Timings::DEMO
    };
    let test_cluster = FaultCluster::new(timings).await;
    stage::observe(&test_cluster.cluster).await;
    // Write to every member throughout the test.
    let stop = CancellationToken::new();
    let writers = clients(&test_cluster.cluster, "writer")
        .await
        .into_iter()
        .zip(0..);
    let writers =
        writers.map(|(api, host)| tokio::spawn(write_until_stopped(api, host, stop.clone())));
    let mut fixture = Fixture {
        readers: clients(&test_cluster.cluster, "looker").await,
        test_cluster,
        fences: Vec::new(),
    };
    let writers: Vec<_> = writers.collect();
    for mode in [StopMode::Killed, StopMode::Frozen] {
        for victim in [Victim::Proposer, Victim::Leader] {
            for step in [
                Step::Proposed,
                Step::Fenced,
                Step::OneDigest,
                Step::Committed,
            ] {
                let mut tries = 1;
                while !fixture.interrupt_snapshot(victim, mode, step).await {
                    tries += 1;
                    assert!(tries <= TRIES_MAX, "{victim:?} never showed {step:?}");
                }
                println!("{victim:?} {mode:?} at {step:?}, on attempt {tries}");
            }
        }
    }
    stop.cancel();
    let written = join_all(writers).await.into_iter().flat_map(Result::unwrap);
    check_fences(
        &fixture.test_cluster.cluster,
        written.chain(fixture.fences).collect(),
    )
    .await;
}
