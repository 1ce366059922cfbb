//! What several people or members must agree on, on real daemons: an update that others approve, and a snapshot of the
//! cluster's records. The first is the second document's runbook for a managed quorum.

use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aegis_updates::base::limits::FENCE_MAX;
use aegis_updates::journal::fact::Fact;
use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::rolls::{NAMES, all_run};
use crate::stage::{self, HASTE, PATIENCE, told, typed};
use crate::support::wait::{wait_for, wait_until};

/// Snapshots of one run, and how many writes must have met their fences; `SNAPSHOTS`: so many instead.
const SNAPSHOTS: u64 = 20;
const REFUSED: usize = 5;

/// How long after a snapshot was asked for the leader dies. One takes about 70 ms.
const DEATHS_AFTER_MS: [u64; 6] = [0, 5, 10, 20, 40, 80];

/// A token and a key of one's own.
pub struct Person {
    pub token: String,
    pub key: String,
}

impl Person {
    pub async fn new(cluster: &Cluster, name: &str) -> Self {
        let at = cluster.hosts[0].directory.join(name);
        let key = at.display().to_string();
        told(cluster, "n1", &["release", "keygen", &key]).await;
        let public = format!("{key}.pub");
        let create = [
            "token", "create", "--role", "approver", "--id", name, "--key", &public,
        ];
        let made = typed(cluster, "n1", &create).await;
        assert!(made.status.success(), "{made:?}");
        let token = format!("{key}.token");
        std::fs::write(&token, &made.stdout).unwrap();
        Self { token, key }
    }

    async fn approves(&self, cluster: &Cluster, with: &Self) -> Output {
        let approve = ["plan", "approve", "p-1", "--key", &with.key];
        let words = [&["--yes", "--token-file", &self.token], &approve[..]].concat();
        typed(cluster, "n2", &words).await
    }
}

/// `WAIT`: for so many seconds it stays so while one of them has not said yes.
#[tokio::test(flavor = "multi_thread")]
async fn an_update_waits_until_all_have_approved_it_that_must() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let recipe = Recipe::sound("1.1.0");
    let (release, url) = cluster.publish(&recipe, "server").await.unwrap();
    let anna = Person::new(&cluster, "anna").await;
    let ben = Person::new(&cluster, "ben").await;
    let carl = Person::new(&cluster, "carl").await;
    told(&cluster, "n1", &["--yes", "token", "revoke", "carl"]).await;
    told(&cluster, "n1", &["cluster", "set", "--approvals", "2"]).await;
    let roll = ["--yes", "roll", "1.1.0", "--url", &url, "--detach"];
    let roll = [&roll[..], &["--sha256", &release.sha256], &HASTE[..]].concat();
    // Who is on a host may be anybody, also one of those who approve it.
    let unknown = typed(&cluster, "n3", &roll).await;
    let said = String::from_utf8_lossy(&unknown.stderr).into_owned();
    assert!(said.contains("--token-file"), "{said}");
    let made = ["token", "create", "--role", "operator", "--id", "dora"];
    let made = typed(&cluster, "n1", &made).await;
    let dora = cluster.hosts[0].directory.join("dora.token");
    std::fs::write(&dora, &made.stdout).unwrap();
    let dora = dora.display().to_string();
    let rolled = typed(
        &cluster,
        "n3",
        &[&["--token-file", &dora], &roll[..]].concat(),
    )
    .await;
    assert_eq!(rolled.status.code(), Some(13), "{rolled:?}");
    let before = NAMES.map(|name| observer.record().starts(name, 0));

    let yes = anna.approves(&cluster, &anna).await;
    assert!(yes.status.success(), "{yes:?}");
    // Whose token ended, and who signs with somebody else's key.
    for (who, with) in [(&carl, &carl), (&ben, &anna)] {
        let no = who.approves(&cluster, with).await;
        assert_eq!(no.status.code(), Some(4), "{no:?}");
    }
    let leader = cluster.leader().await.unwrap();
    cluster.host_mut(&leader).unwrap().kill().await.unwrap();
    wait_until(PATIENCE, "another leads", async || {
        cluster.leader().await.is_ok_and(|now| now != leader)
    })
    .await;
    cluster.start_daemon(&leader).unwrap();
    cluster.answers(&leader).await.unwrap();
    let wait = std::env::var("WAIT")
        .ok()
        .and_then(|text| text.parse().ok());
    sleep(Duration::from_secs(wait.unwrap_or(1))).await;
    let execute = ["plan", "execute", "p-1", "--watch"];
    let early = typed(&cluster, "n1", &execute).await;
    let said = String::from_utf8_lossy(&early.stderr).into_owned();
    assert!(
        said.contains("needs 2 approvals, and has 1: anna"),
        "{said}"
    );
    assert_eq!(NAMES.map(|name| observer.record().starts(name, 0)), before);

    let yes = ben.approves(&cluster, &ben).await;
    assert!(yes.status.success(), "{yes:?}");
    let rolled = typed(&cluster, "n1", &execute).await;
    assert!(rolled.status.success(), "{rolled:?}");
    all_run(&cluster, &observer, &release).await;
}

/// Writes at this member until all is over; how many met a fence.
async fn writes(api: &Api, member: &str, over: &AtomicBool) -> usize {
    let mut fenced = 0;
    for number in 0_u64.. {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let settings = json!({ "max_voters": 3 + 2 * (number % 2) });
        let path = "/cluster/settings";
        let answer = api.at(member, "POST", path, Some(&settings), None).await;
        if let Ok(answer) = answer
            && answer.status == StatusCode::LOCKED
        {
            assert_eq!(answer.body["code"], "writer_fenced");
            fenced += 1;
        }
    }
    fenced
}

/// Each writer has a share of requests of its own.
async fn writers(cluster: &Cluster) -> Vec<Api> {
    let mut writers = Vec::new();
    for member in &cluster.api.members {
        let body = json!({ "role": "admin" });
        let made = cluster.api.post("/tokens", &body, member, PATIENCE).await;
        writers.push(Api {
            token: made.unwrap()["secret"].as_str().unwrap().to_owned(),
            ..cluster.api.clone()
        });
    }
    writers
}

/// Asks for a snapshot; how it ended.
pub async fn snapshot(api: &Api, key: &str) -> String {
    let proposed = api.post("/snapshots", &json!({}), key, PATIENCE).await;
    let id = proposed.unwrap()["snapshot"]["id"].clone();
    wait_for(PATIENCE, "it has ended", async || {
        let all = api.get("/snapshots", PATIENCE).await.ok()?;
        let mut all = all["snapshots"].as_array()?.iter();
        let status = all.find(|one| one["id"] == id)?["status"].as_str()?;
        ["Committed", "Aborted"]
            .contains(&status)
            .then(|| status.to_owned())
    })
    .await
}

/// How many snapshots were completed, and the longest time between asking for one and its end. Panics where a
/// setting was changed between them.
pub async fn judged(cluster: &Cluster) -> (u64, u64) {
    let mut journal = Journal::new(cluster.api.clone());
    journal.read_on().await.unwrap();
    let (mut since, mut taken, mut longest) = (None, 0, 0);
    for record in &journal.records {
        let run_ms = record.at_ms;
        match &record.fact {
            Fact::SnapshotProposed { .. } => since = Some(run_ms),
            Fact::SnapshotCompleted { members, .. } => {
                assert!(members.len() >= 2);
                taken += 1;
                longest = longest.max(run_ms - since.take().unwrap());
            }
            Fact::SnapshotAborted { .. } => longest = longest.max(run_ms - since.take().unwrap()),
            Fact::SettingsChanged { .. } => assert_eq!(since, None, "changed at {run_ms}"),
            _ => {}
        }
    }
    (taken, longest)
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_changed_while_a_snapshot_is_taken() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let asked = std::env::var("SNAPSHOTS").ok();
    let asked = asked.map_or(SNAPSHOTS, |text| text.parse().unwrap());
    let members = &cluster.api.members;
    let writers = writers(&cluster).await;
    let over = AtomicBool::new(false);
    let takes = async {
        for number in 0..asked {
            let ended = snapshot(&cluster.api, &format!("snapshot-{number}")).await;
            assert_eq!(ended, "Committed");
        }
        over.store(true, Ordering::Relaxed);
    };
    let ((), one, two, three) = tokio::join!(
        takes,
        writes(&writers[0], &members[0], &over),
        writes(&writers[1], &members[1], &over),
        writes(&writers[2], &members[2], &over),
    );
    let (taken, longest) = judged(&cluster).await;
    println!(
        "writes that met a fence: {one}, {two}, {three}; the longest snapshot took {longest} ms"
    );
    assert!(one + two + three >= REFUSED, "{one} {two} {three}");
    let last: Value = cluster.api.get("/snapshots", PATIENCE).await.unwrap();
    assert_eq!(
        (taken, &last["last_epoch"], &last["fenced"]),
        (asked, &json!(asked), &json!(false))
    );
}

/// The fence comes down by itself, whoever asked for the snapshot or led while it was taken.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_dies_during_a_snapshot_leaves_no_fence() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let api = cluster.api.clone();
    let writers = writers(&cluster).await;
    let members = &api.members;
    let over = AtomicBool::new(false);
    let deaths = async {
        for after in DEATHS_AFTER_MS {
            let leader = cluster.leader().await.unwrap();
            let key = format!("after-{after}");
            let dies = async {
                sleep(Duration::from_millis(after)).await;
                cluster.host_mut(&leader).unwrap().kill().await.unwrap();
            };
            let (ended, ()) = tokio::join!(snapshot(&api, &key), dies);
            println!("the leader died {after} ms after the question: {ended}");
            cluster.start_daemon(&leader).unwrap();
            cluster.answers(&leader).await.unwrap();
            wait_until(PATIENCE, "settings can be changed again", async || {
                let body = json!({ "max_voters": 5 });
                let path = "/cluster/settings";
                let answer = api.at(&members[0], "POST", path, Some(&body), None).await;
                answer.is_ok_and(|answer| answer.status == StatusCode::OK)
            })
            .await;
        }
        over.store(true, Ordering::Relaxed);
    };
    tokio::join!(deaths, writes(&writers[1], &members[1], &over));
    let (taken, longest) = judged(&cluster).await;
    println!("{taken} were taken; the longest fence was up for {longest} ms at most");
    assert!(longest <= FENCE_MAX.0 + 1_000, "{longest}");
}

/// Its own state is from before, and somebody may have said since that the value was changed.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_cut_off_serves_no_cached_value() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    told(
        &cluster,
        "n1",
        &["cache", "set", "row", "old", "--epoch", "7"],
    )
    .await;
    told(&cluster, "n1", &["cache", "get", "row"]).await;
    for host in &mut cluster.hosts[1..] {
        host.kill().await.unwrap();
    }
    for question in [
        &["cache", "get", "row"][..],
        &["cache", "valid", "row", "--epoch", "7"],
    ] {
        let asked = typed(&cluster, "n1", question).await;
        assert!(
            !asked.status.success() && asked.stdout.is_empty(),
            "{asked:?}"
        );
        let said = String::from_utf8_lossy(&asked.stderr).into_owned();
        assert!(said.contains("error:") && !said.contains("yes"), "{said}");
    }
}
