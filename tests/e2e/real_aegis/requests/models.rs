//! The models that the adapter's table describes.

use std::fs::{self, File};

use serde_json::{Value, json};

use super::node::Node;

const LISTED: [&str; 4] = ["keys", "documents", "graph", "roles"];

async fn add_records(node: &Node, id: &str) {
    node.post("kv/keys", json!({ "key": id, "value": 1.5 }))
        .await;
    node.post(
        "documents/collections/a%20b/documents",
        json!({ "document": { "n": id } }),
    )
    .await;
    let created = node
        .post("graph/nodes", json!({ "label": id, "properties": {} }))
        .await;
    let end = &created["node"]["id"];
    node.post(
        "graph/edges",
        json!({ "source": end, "target": end, "relationship": "is" }),
    )
    .await;
    let permissions = ["data_select", "table_list", "database_list"];
    node.post(
        "admin/roles",
        json!({ "name": id, "description": "", "permissions": permissions }),
    )
    .await;
    node.post(
        "compliance/consent",
        json!({ "subject_id": id, "purpose": "marketing", "granted": true }),
    )
    .await;
}

pub async fn plain_models_are_counted_and_hashed(node: &mut Node) {
    let hashed = [&LISTED[..], &["consent"]].concat();
    node.post("documents/collections", json!({ "name": "a b" }))
        .await;
    add_records(node, "first").await;
    let before = node.trial(&hashed).await;
    assert_eq!(LISTED.map(|it| before.total(it).unwrap()), [1, 1, 2, 1]);
    assert_eq!(before.count("consent", "consent"), Some(1));
    assert_eq!((before.models.len(), before.refused().count()), (9, 0));
    assert!(before.unlisted().is_empty());

    node.restart().await;
    let after = node.trial(&hashed).await;
    assert_eq!(
        LISTED.map(|it| before.has_same_records(it, &after)),
        [true; 4]
    );
    let export = node
        .aegis()
        .export_documents(|name| Ok(File::create(node.path(name)).unwrap()));
    assert!(export.await.unwrap().has_same_records("documents", &after));
    let exported: Value =
        serde_json::from_slice(&fs::read(node.path("a b.json")).unwrap()).unwrap();
    assert_eq!(exported[0]["n"], "first");

    add_records(node, "second").await;
    assert_eq!(
        before.changed_values(&node.trial(&hashed).await).len(),
        hashed.len()
    );
    node.post(
        "compliance/consent",
        json!({ "subject_id": "ada", "purpose": "custom:7", "granted": true }),
    )
    .await;
    assert_eq!(Vec::from_iter(node.count().await.unsaved), ["consent"]);
}

pub async fn incomplete_listing_proves_nothing(node: &Node) {
    for (model, pointer) in [
        ("sql", "/data/rows"),
        ("keys", "/keys"),
        ("documents", "/documents"),
    ] {
        node.proxy().shorten = Some(pointer);
        let reading = node.trial(&[model]).await;
        assert!(reading.unlisted().contains_key(model), "{model}");
        assert!(!reading.has_same_records(model, &reading), "{model}");
    }
    let export = node
        .aegis()
        .export_documents(|_| Ok(tempfile::tempfile().unwrap()));
    assert_eq!(
        export.await.unwrap_err().to_string(),
        "the database lists 1 of the 2 documents in \"a b\""
    );
    node.proxy().shorten = None;
}

pub async fn many_keys_are_listed_only_if_one_has_a_ttl(node: &Node) {
    for (key, listings) in [
        (json!({ "key": "large", "value": "x".repeat(300_000) }), 0),
        (json!({ "key": "cached", "value": 1, "ttl": 60 }), 1),
    ] {
        node.post("kv/keys", key).await;
        let earlier = node.requests("kv/keys");
        assert_eq!(node.count().await.total("keys"), Some(3));
        assert_eq!(node.requests("kv/keys") - earlier, listings);
    }
}
