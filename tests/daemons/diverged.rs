//! Snapshots with a member that is there and of no use: it holds other records, or it is frozen.

use std::time::Duration;

use aegis_updates::base::limits::FENCE_MAX;
use rocksdb::{DB, Options};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::agreed::{judged, snapshot};
use crate::stage::{self, PATIENCE, signal, told, typed};
use crate::support::wait::wait_until;

/// As from bad memory, before the row was written: no checksum of the store can tell.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_flipped_bit_is_named() {
    let mut cluster = stage::cluster().await;
    told(&cluster, "n3", &["scope", "set", "shop", "--nodes", "n2"]).await;
    told(&cluster, "n3", &["scope", "show", "shop"]).await;
    cluster.hosts[2].stop().await.unwrap();
    {
        let (path, options) = (
            cluster.hosts[2].directory.join("updater/raft/db"),
            Options::default(),
        );
        let store = DB::open_cf(&options, &path, DB::list_cf(&options, &path).unwrap()).unwrap();
        let state = store.cf_handle("state").unwrap();
        let mut row = store.get_cf(&state, "scope/shop").unwrap().unwrap();
        let at = row.windows(2).position(|name| name == b"n2").unwrap();
        row[at + 1] ^= 1;
        store.put_cf(&state, "scope/shop", row).unwrap();
    }
    cluster.start_daemon("n3").unwrap();
    cluster.answers("n3").await.unwrap();
    assert_eq!(snapshot(&cluster.api, "one").await, "Committed");
    wait_until(PATIENCE, "status names it", async || {
        let said = String::from_utf8(typed(&cluster, "n1", &["status"]).await.stdout).unwrap();
        let first = said.lines().next().unwrap_or_default();
        println!("{first}");
        ["ATTENTION", "n3", "other records"]
            .iter()
            .all(|word| first.contains(word))
    })
    .await;
}

/// Each time at another step: a snapshot takes about 70 ms.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_freezes_during_a_snapshot_leaves_no_fence() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    for after in [2, 10, 30] {
        let leader = cluster.host(&cluster.leader().await.unwrap()).unwrap();
        let mut others = cluster.api.clone();
        others
            .members
            .retain(|member| *member != leader.ports.api.address());
        let freezes = async {
            sleep(Duration::from_millis(after)).await;
            signal(leader.daemon_pid().unwrap(), Signal::STOP);
        };
        let key = format!("after-{after}");
        let (ended, ()) = tokio::join!(snapshot(&others, &key), freezes);
        signal(leader.daemon_pid().unwrap(), Signal::CONT);
        assert_eq!(ended, "Committed");
    }
    wait_until(PATIENCE, "who was frozen has caught up", async || {
        judged(&cluster).await.0 == 3
    })
    .await;
    let (taken, longest) = judged(&cluster).await;
    println!("{taken} were taken; the longest fence was up for {longest} ms");
    assert!(taken == 3 && longest <= FENCE_MAX.0, "{taken}, {longest}");
}
