//! A rollout that fails says in what class (SPEC §9), and goes on as its preference says: back by itself, or not before a
//! person agrees.

use std::fs;

use aegis_updates::journal::fact::Fact;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::releases::Recipe;

use crate::signed::{summary, versions};
use crate::stage::{self, HASTE, told, typed};

/// The exit code, and the classes that the journal has of it.
async fn failed(cluster: &Cluster, recipe: &Recipe, words: &[&str]) -> (Option<i32>, Vec<String>) {
    let version = recipe.version.as_str();
    let (release, url) = cluster.publish(recipe, version).await.unwrap();
    let what = [
        "--yes",
        "roll",
        version,
        "--url",
        &url,
        "--sha256",
        &release.sha256,
    ];
    let mut journal = Journal::new(cluster.api.clone());
    journal.read_on().await.unwrap();
    let before = journal.records.len();
    let rolled = typed(cluster, "n2", &[&what, words, &HASTE[..]].concat()).await;
    journal.read_on().await.unwrap();
    let of_node = |fact: &Fact| match fact {
        Fact::NodeStatus { class, .. } => class.map(|class| class.to_string()),
        _ => None,
    };
    let records = journal.records[before..].iter();
    let classes = records.filter_map(|record| of_node(&record.fact)).collect();
    (rolled.status.code(), classes)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_rollout_goes_back_by_itself_or_when_a_person_agrees() {
    let mut cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let sick = Recipe::faulty("1.1.0", "never-healthy");
    let all = [
        "--on-node-failure",
        "rollback-all",
        "--verify-deadline",
        "15s",
    ];
    let (code, classes) = failed(&cluster, &sick, &all).await;
    assert_eq!(
        (code, &*classes),
        (Some(11), &["health_gate_failed".to_owned()][..])
    );
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);

    // Where a database is to run from now on is gone when it starts.
    let place = |host: &Host| host.directory.join("place");
    stage::configure(&mut cluster, "[database]", |host| {
        fs::create_dir(place(host)).unwrap();
        let place = place(host).display().to_string();
        format!("[database]\nworking_dir = \"{place}\"")
    })
    .await;
    for host in &cluster.hosts {
        fs::remove_dir(place(host)).unwrap();
    }
    let broken = Recipe::sound("1.2.0");
    let (code, classes) = failed(&cluster, &broken, &["--on-node-failure", "pause"]).await;
    assert_eq!(
        (code, &*classes),
        (Some(13), &["launcher_activation_failed".to_owned()][..])
    );
    let shown = typed(&cluster, "n3", &["plan", "show", "p-2", "-o", "json"]).await;
    let shown = String::from_utf8_lossy(&shown.stdout);
    assert!(shown.contains("enter the working directory"), "{shown}");
    told(&cluster, "n3", &["--yes", "rollback"]).await;
    assert_eq!(versions(&summary(&cluster).await), ["1.0.0"; 3]);
}
