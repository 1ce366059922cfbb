//! Tests that a member restored from an old copy of its directory does not participate in Raft, so
//! that no acknowledged write is lost. Also tests a full restart, and recovery from a single
//! surviving member. The members run in one process, and member 1 is the initial leader.
//!
//! Members report their progress to their peers. A member whose store is behind what it has
//! reported becomes `Participation::Outdated`, and neither votes nor acknowledges entries. The test
//! application stores each value with a leading `=`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aegis_updates_raft::fatal::Fatal;
use aegis_updates_raft::network::{FaultAction, Faults, MessageKind};
use aegis_updates_raft::store::{Identity, Presence, Store};
use aegis_updates_raft::view::{Participation, Role};
use http::{Request, StatusCode};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::network::{FaultInjector, get_from_member_1, stable_cluster_with_faults};
use crate::support::{
    Host, LONG_TIMEOUT, TestCluster, assert_converged, eventually, identity, put, wait_until_leader,
};

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

pub fn copy_of(directory: &Path) -> TempDir {
    let backup = TempDir::new().unwrap();
    copy(directory, backup.path());
    backup
}

pub async fn restore_and_start(cluster: &mut TestCluster, id: u64, backup: &TempDir) -> Host {
    fs::remove_dir_all(cluster.store_dir(id)).unwrap();
    copy(backup.path(), &cluster.store_dir(id));
    cluster.start(id).await
}

pub async fn wait_for_participation(host: &Host, expected: Participation) {
    let mut participation = host.member.participation();
    let result = timeout(
        LONG_TIMEOUT,
        participation.wait_for(|current| *current == expected),
    )
    .await;
    let id = host.member.id();
    assert!(result.is_ok(), "member {id} is not {expected:?}");
}

/// Writes a value through whichever host is the leader, and retries until the write is
/// acknowledged.
pub async fn put_via_leader(hosts: &[&Host], key: &str, value: &str) {
    let retry_loop = async {
        loop {
            for host in hosts {
                if put(host, key, value).await.is_ok() {
                    return;
                }
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG_TIMEOUT, retry_loop)
        .await
        .expect("a leader accepts the write");
}

pub async fn shut_down(hosts: &[&Host]) {
    for host in hosts {
        assert_eq!(*host.fatal_errors.lock().unwrap(), Vec::<String>::new());
        host.member.shutdown().await;
    }
}

/// Restores member 3 from a copy that predates a write which member 2 missed. If member 3 could
/// vote, the two could elect a leader without that write. `copy_while_running` is whether member 3
/// runs while it is copied.
async fn assert_restored_copy_is_outdated(copy_while_running: bool) {
    let mut cluster = TestCluster::new();
    let [first, second, mut third] = cluster.form_converged().await;
    if !copy_while_running {
        third.member.shutdown().await;
    }
    let backup = copy_of(&cluster.store_dir(3));
    if !copy_while_running {
        third = cluster.start(3).await;
    }
    // Commit a write on members 1 and 3 only.
    second.member.shutdown().await;
    put_via_leader(&[&first], "admin", "revoked").await;
    third.member.shutdown().await;
    // The old copy is detected every time that it is restored.
    for _ in 0..2 {
        let third = restore_and_start(&mut cluster, 3, &backup).await;
        wait_for_participation(&third, Participation::Outdated).await;
        third.member.shutdown().await;
    }
    // The member is still outdated after a plain restart.
    let third = cluster.start(3).await;
    let second = cluster.start(2).await;
    put_via_leader(&[&first, &second], "after", "it").await;
    wait_for_participation(&third, Participation::Outdated).await;
    eventually("members 1 and 2 have the same rows", || {
        first.app.rows() == second.app.rows()
    })
    .await;
    let rows = first.app.rows();
    assert_eq!(rows.get(b"admin".as_slice()), Some(&b"=revoked".to_vec()));
    assert!(!third.app.rows().contains_key(b"after".as_slice()));
    shut_down(&[&first, &second, &third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_stopped_member_is_not_trusted() {
    assert_restored_copy_is_outdated(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_running_member_is_not_trusted() {
    assert_restored_copy_is_outdated(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_restored_members_do_not_elect_each_other() {
    let mut cluster = TestCluster::new();
    let [first, second, third] = cluster.form_converged().await;
    let backup = [2, 3].map(|id| copy_of(&cluster.store_dir(id)));
    put_via_leader(&[&first], "admin", "revoked").await;
    shut_down(&[&second, &third]).await;
    let second = restore_and_start(&mut cluster, 2, &backup[0]).await;
    let third = restore_and_start(&mut cluster, 3, &backup[1]).await;
    for host in [&second, &third] {
        wait_for_participation(host, Participation::Outdated).await;
        assert_ne!(host.member.view().role, Role::Leader);
    }
    eventually("member 1 knows which members were restored", || {
        first.member.history().restored.into_iter().eq([2, 3])
    })
    .await;
    assert_eq!(first.member.history().diverged_at, None);
    let rows = first.app.rows();
    assert_eq!(rows.get(b"admin".as_slice()), Some(&b"=revoked".to_vec()));
    shut_down(&[&first, &second, &third]).await;
}

/// Once the flag is set, delivers member 2's next report to member 1 a second time, much later.
/// Member 1 sends no reports to member 2, like an idle member, so no response can correct it.
#[derive(Default)]
struct LateReport(AtomicBool);

impl LateReport {
    const DELAY: Duration = Duration::from_secs(2);
}

impl Faults for LateReport {
    fn before(&self, from: u64, to: u64, kind: MessageKind) -> FaultAction {
        match (from, to, kind) {
            (2, 1, MessageKind::Report) if self.0.swap(false, Ordering::SeqCst) => {
                FaultAction::Duplicate(Self::DELAY)
            }
            (1, 2, MessageKind::Report) => FaultAction::Refuse,
            _ => FaultAction::Pass,
        }
    }
}

/// Member 2 sends its first report before it knows that it is outdated.
#[tokio::test(flavor = "multi_thread")]
async fn late_report_does_not_hide_a_restored_member() {
    let late_report = Arc::new(LateReport::default());
    let mut cluster = TestCluster::with_long_leases();
    cluster.faults = Some(late_report.clone());
    let [first, mut second, third] = cluster.form_converged().await;
    let backup = copy_of(&cluster.store_dir(2));
    put_via_leader(&[&first], "admin", "revoked").await;
    assert_converged(&[&first, &second, &third]).await;
    restart_and_report(&mut cluster, &mut second).await;
    second.member.shutdown().await;
    let current = copy_of(&cluster.store_dir(2));
    late_report.0.store(true, Ordering::SeqCst);
    let second = restore_and_start(&mut cluster, 2, &backup).await;
    wait_for_participation(&second, Participation::Outdated).await;
    // An ignored report has no visible effect, so there is no event to wait for.
    sleep(LateReport::DELAY * 2).await;
    eventually("member 1 knows that member 2 was restored", || {
        first.member.history().restored.contains(&2)
    })
    .await;
    second.member.shutdown().await;
    let second = restore_and_start(&mut cluster, 2, &current).await;
    eventually("member 1 knows that the current store is back", || {
        first.member.history().restored.is_empty()
    })
    .await;
    shut_down(&[&first, &second, &third]).await;
}

/// A member that saw no membership would pass the startup check without asking any peer. On this
/// single-threaded runtime, the Raft core runs only if `Member::start` waits for it.
#[tokio::test]
async fn membership_is_loaded_before_the_startup_check() {
    let mut cluster = TestCluster::with_long_leases();
    let hosts = cluster.form(2).await;
    assert_converged(&[&hosts[0], &hosts[1]]).await;
    hosts[1].member.shutdown().await;
    let second = cluster.start(2).await;
    assert_eq!(second.member.view().voters, [1, 2].into());
    let client = second.member.peer_client();
    get_from_member_1(&client, "/health").await.unwrap();
    shut_down(&[&hosts[0], &second]).await;
}

/// The process that ran on the old copy sent a report, which arrives after the current store is back.
#[tokio::test(flavor = "multi_thread")]
async fn late_report_does_not_leave_a_current_member_marked() {
    let (mut cluster, faults, mut hosts) = stable_cluster_with_faults().await;
    // Afterwards, neither member has anything new to report.
    for id in [3, 2] {
        restart_and_report(&mut cluster, &mut hosts[id - 1]).await;
    }
    faults.allow(|_, _, kind| kind != MessageKind::Report);
    send_old_report(&hosts[1], 3, true).await;
    assert_eq!(hosts[2].member.history().restored, [2].into());
    faults.set(None);
    eventually("member 3 knows that member 2 is current", || {
        hosts[2].member.history().restored.is_empty()
    })
    .await;
}

/// Member 3 never sees the number rise in a report, as if a vote had delivered that number first.
#[tokio::test(flavor = "multi_thread")]
async fn current_store_is_recognized_without_a_higher_report() {
    let (mut cluster, faults, mut hosts) = stable_cluster_with_faults().await;
    let backup = copy_of(&cluster.store_dir(2));
    put_via_leader(&[&hosts[0]], "admin", "revoked").await;
    assert_converged(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    for id in [2, 3] {
        restart_and_report(&mut cluster, &mut hosts[id - 1]).await;
    }
    hosts[1].member.shutdown().await;
    let current = copy_of(&cluster.store_dir(2));
    let second = restore_and_start(&mut cluster, 2, &backup).await;
    let is_marked = || hosts[2].member.history().restored.contains(&2);
    eventually("member 3 knows that member 2 was restored", is_marked).await;
    second.member.shutdown().await;
    faults.allow(|from, to, kind| (from, to, kind) != (2, 3, MessageKind::Report));
    let second = restore_and_start(&mut cluster, 2, &current).await;
    wait_for_participation(&second, Participation::Full).await;
    eventually("member 3 knows that member 2 is current", || !is_marked()).await;
}

/// Sends a report with the lowest number, and returns the number that `witness` holds for `sender`.
async fn send_old_report(sender: &Host, witness: u64, is_outdated: bool) -> u64 {
    #[derive(Default, Serialize)]
    struct StoreReport {
        history: Vec<()>,
        diverged_at: Option<u64>,
        is_outdated: bool,
    }
    #[derive(Serialize)]
    struct ReportRequest {
        number: u64,
        addresses: BTreeMap<u64, String>,
        store: StoreReport,
    }
    #[derive(Deserialize)]
    struct ReportResponse {
        number: u64,
    }
    let store = StoreReport {
        is_outdated,
        ..StoreReport::default()
    };
    let body = rmp_serde::to_vec_named(&ReportRequest {
        number: 0,
        addresses: BTreeMap::new(),
        store,
    })
    .unwrap();
    let request = Request::post("/raft/report").body(body.into()).unwrap();
    let client = sender.member.peer_client();
    let response = client
        .request(witness, request, LONG_TIMEOUT)
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    let response: ReportResponse = rmp_serde::from_slice(response.body()).unwrap();
    response.number
}

/// Restarts one of members 1 to 3, and waits until the other two hold a higher report number for it
/// than either did when it stopped. A member retries its first report, but not the one at shutdown.
async fn restart_and_report(cluster: &mut TestCluster, host: &mut Host) {
    let id = host.member.id();
    let witnesses = (1..=3).filter(|witness| *witness != id);
    host.member.shutdown().await;
    let mut previous = 0;
    for witness in witnesses.clone() {
        previous = previous.max(send_old_report(host, witness, false).await);
    }
    *host = cluster.start(id).await;
    wait_for_participation(host, Participation::Full).await;
    let reported = async {
        for witness in witnesses {
            while send_old_report(host, witness, false).await <= previous {
                sleep(Duration::from_millis(10)).await;
            }
        }
    };
    timeout(LONG_TIMEOUT, reported)
        .await
        .expect("both witnesses receive the report");
}

/// The follower loses entries that it acknowledged but never reported, so the leader sees only a
/// log conflict. The leader must not pass the conflict on to openraft, whose core panics if a
/// follower has lost acknowledged entries.
#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_a_follower_that_lost_unreported_entries() {
    let mut cluster = TestCluster::with_long_leases();
    let faults = FaultInjector::install(&mut cluster);
    let [first, second, third] = cluster.form_converged().await;
    // Members send progress reports so that their peers can recognize an old copy.
    faults.allow(|_, _, kind| kind != MessageKind::Report);
    let backup = copy_of(&cluster.store_dir(3));
    put_via_leader(&[&first], "admin", "revoked").await;
    assert_converged(&[&first, &second, &third]).await;
    // A follower can apply an entry before its acknowledgement reaches the leader.
    eventually("the leader has the acknowledgement of member 3", || {
        let view = first.member.view();
        view.replication[&3].matched == view.last_log
    })
    .await;
    third.member.shutdown().await;
    faults.set(None);
    let third = restore_and_start(&mut cluster, 3, &backup).await;
    wait_for_participation(&third, Participation::Outdated).await;
    put_via_leader(&[&first], "after", "it").await;
    shut_down(&[&first, &second, &third]).await;
}

/// The copy's membership contains no peers, so at startup the member cannot ask any peer whether
/// its store is outdated.
#[tokio::test(flavor = "multi_thread")]
async fn copy_from_a_single_member_cluster_stops_leading() {
    let mut cluster = TestCluster::new();
    let [first] = <[Host; 1]>::try_from(cluster.form(1).await).ok().unwrap();
    first.member.shutdown().await;
    let backup = copy_of(&cluster.store_dir(1));
    let first = cluster.start(1).await;
    let [first, second, third] = <[Host; 3]>::try_from(cluster.grow(first, 3).await)
        .ok()
        .unwrap();
    put_via_leader(&[&first, &second, &third], "admin", "revoked").await;
    first.member.shutdown().await;
    let first = restore_and_start(&mut cluster, 1, &backup).await;
    wait_for_participation(&first, Participation::Outdated).await;
    // The member may elect itself before a peer contacts it. It must then stop with a fatal error.
    eventually("member 1 is not the leader or has failed", || {
        first.member.view().role != Role::Leader || !first.fatal_errors.lock().unwrap().is_empty()
    })
    .await;
    first.member.shutdown().await;
    let first = cluster.start(1).await;
    wait_for_participation(&first, Participation::Outdated).await;
    assert_ne!(first.member.view().role, Role::Leader);
    put_via_leader(&[&second, &third], "after", "it").await;
    shut_down(&[&first, &second, &third]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_cluster_restart_needs_no_operator() {
    let mut cluster = TestCluster::new();
    let hosts = cluster.form_converged().await;
    shut_down(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    let [first, second, third] = [
        cluster.start(1).await,
        cluster.start(2).await,
        cluster.start(3).await,
    ];
    put_via_leader(&[&first, &second, &third], "after", "it").await;
    for host in [&first, &second, &third] {
        wait_for_participation(host, Participation::Full).await;
    }
    shut_down(&[&first, &second, &third]).await;
}

/// After a permanent loss of the majority, the survivor keeps all its data and rejects the old
/// members if they return.
#[tokio::test(flavor = "multi_thread")]
async fn recovery_from_one_survivor_excludes_the_old_members() {
    let mut cluster = TestCluster::new();
    let hosts = cluster.form(3).await;
    put(&hosts[0], "kept", "yes").await.unwrap();
    assert_converged(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    shut_down(&[&hosts[0], &hosts[1], &hosts[2]]).await;
    drop(hosts);
    // Recover from member 3. This increments the incarnation, which is part of the store's identity
    // and of the members' certificates.
    let open = |incarnation| {
        let owner = Identity {
            incarnation,
            ..identity(3)
        };
        let fatal = Fatal::new(|reason| panic!("{reason}"));
        Store::open(&cluster.store_dir(3), owner, Presence::MustExist, fatal)
    };
    open(1).unwrap().recover().unwrap();
    assert!(
        open(1).is_err(),
        "the store must belong to the new incarnation"
    );

    // Members 1 and 2 return with the old incarnation.
    let old_members = [cluster.start(1).await, cluster.start(2).await];
    cluster.incarnation = 2;
    let survivor = cluster.start(3).await;
    wait_until_leader(&survivor).await;
    assert_eq!(survivor.app.rows()[&b"kept"[..]], b"=yes");
    put(&survivor, "after", "yes").await.unwrap();
    // Members 1 and 2 are a majority of the old membership and elect their own leader. This must
    // not affect the survivor.
    eventually("members 1 and 2 elect a leader", || {
        old_members
            .iter()
            .any(|host| host.member.view().role == Role::Leader)
    })
    .await;
    put(&survivor, "still", "yes").await.unwrap();
    for id in [1, 2] {
        survivor.member.remove(id, LONG_TIMEOUT).await.unwrap();
    }
    let view = survivor.member.view();
    assert_eq!(view.nodes.into_keys().collect::<Vec<_>>(), [3]);
    for host in &old_members {
        assert!(!host.app.rows().contains_key(&b"after"[..]));
    }
}
