//! Verifies a fixture's journal export, and restores its cluster-state backup into a new cluster.

use std::fs;

use aegis_updates_model::base::base64::Base64;
use serde::Deserialize as _;
use serde_json::Value;

use crate::fields::{self, Fields};
use crate::fixture::{Fixture, Scene};
use crate::open::assert_settings_apply;
use crate::scenario::{self, NEW_VERSION};

/// The paths that a restore skips. The new cluster keeps its own identity and `admin` token, and plans
/// and join tokens belong to the lost cluster.
const NOT_RESTORED: [&str; 7] = [
    "settings/cluster/id = ",
    "settings/version = ",
    "token/admin/",
    "token/join-",
    "token/reusable-join-",
    "token/spent/",
    "plan/",
];

/// Both files were written before the first scene, so every scene has the same ones.
pub async fn check(fixture: &Fixture) {
    let (mut cluster, _) = fixture.unpack(Scene::InProgress).await;
    cluster.run("db1", "journal verify journal.jsonl").await;
    fs::remove_dir_all(cluster.path("db1/updater")).unwrap();
    fs::remove_file(cluster.path("db1/.database.aegis-updates-cluster")).unwrap();
    scenario::init(&mut cluster).await;

    cluster
        .run("db1", "cluster restore backup.jsonl --yes")
        .await;
    assert_settings_apply(fixture, &cluster).await;
    assert!(cluster.run("db1", "scope list").await.contains("payments"));
    assert!(
        cluster
            .run("db1", "release list")
            .await
            .contains(NEW_VERSION)
    );

    let backup = fs::read_to_string(cluster.path("backup.jsonl")).unwrap();
    let first_line: Value = serde_json::from_str(backup.lines().next().unwrap()).unwrap();
    let stored = fields_of(&first_line["backup"]).into_iter();
    let stored = stored.filter(|field| !NOT_RESTORED.iter().any(|it| field.starts_with(it)));
    fields::assert_kept(stored, &fields_of(&cluster.get("db1", "/records").await));
}

fn fields_of(backup: &Value) -> Fields {
    let of_row = |row: &Value| {
        let value = Base64::deserialize(&row["value"]).unwrap();
        fields::of(row["key"].as_str().unwrap(), value.as_bytes())
    };
    backup["rows"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(of_row)
        .collect()
}
