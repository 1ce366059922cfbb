//! Time series.

use serde_json::json;

use super::node::{Node, unix_ms};
use super::{NEW, OLD};

const MODEL: &str = "timeseries";

async fn write(node: &Node, metric: &str, age_hours: u64) {
    let timestamp = unix_ms() / 1000 - age_hours * 3600;
    let point =
        json!({ "metric": metric, "tags": { "room": "a" }, "value": 1.5, "timestamp": timestamp });
    node.post("timeseries/write", point).await;
}

/// `node` must be empty.
pub async fn only_a_metric_with_points_is_unreplicated_data(node: &Node) {
    let metric = json!({ "name": "idle", "description": "A meter", "unit": "kWh" });
    node.post("timeseries/metrics", metric).await;
    assert!(!node.aegis().has_unreplicated_data().await);
    write(node, "unregistered", 0).await;
    assert!(node.aegis().has_unreplicated_data().await);
}

pub async fn unregistered_and_ageing_metrics_are_counted(node: &mut Node) {
    node.post(
        "timeseries/metrics",
        json!({ "name": "ageing", "description": "A meter", "unit": "kWh" }),
    )
    .await;
    write(node, "ageing", 23).await;
    write(node, "unregistered", 1).await;
    node.restart().await;
    let before = node.trial(&[MODEL]).await;
    for (metric, may_expire) in [("ageing", true), ("unregistered", false)] {
        assert_eq!(before.count(MODEL, metric), Some(1));
        assert_eq!(before.may_expire(MODEL, metric), may_expire);
    }
    write(node, "ageing", 2).await;
    let after = node.count().await;
    assert!(!after.may_expire(MODEL, "ageing"));
    assert_eq!(
        after.oldest[MODEL]["ageing"],
        before.oldest[MODEL]["ageing"]
    );
    assert!(after.oldest[MODEL]["ageing"] < after.oldest[MODEL]["unregistered"]);
    assert_eq!(before.changed_values(&node.trial(&[MODEL]).await).len(), 1);
}

/// The block is too old for any query, so the counts do not change.
pub async fn recompressed_blocks_are_unread_by_the_old_version(node: &mut Node) {
    let version = std::mem::replace(&mut node.version, NEW);
    for _ in 0..1000 {
        write(node, "unregistered", 48).await;
    }
    node.restart().await;
    let plain = node.count().await;
    assert_eq!(
        node.post("admin/compress", json!({})).await["blocks_recompressed"],
        1
    );
    let live = node.count().await;
    assert!(!live.encodings[MODEL].is_subset(&plain.encodings[MODEL]));
    assert!(plain.unread_by(&live).is_empty());

    node.version = version;
    node.restart().await;
    let unread = live.unread_by(&node.trial(&[]).await);
    assert_eq!(unread.iter().any(|it| it.model == MODEL), version == OLD);
}

pub async fn points_are_unsaved_only_if_saves_fail(node: &mut Node) {
    write(node, "ageing", 1).await;
    assert!(node.count().await.unsaved.is_empty());
    // Every save stops at this collection.
    node.post("documents/collections", json!({ "name": "a/b" }))
        .await;
    write(node, "ageing", 1).await;
    let live = node.count().await;
    assert_eq!(Vec::from_iter(&live.unsaved), [MODEL]);
    node.restart().await;
    assert!(node.count().await.count(MODEL, "ageing") < live.count(MODEL, "ageing"));
}
