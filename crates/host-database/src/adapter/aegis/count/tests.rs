//! Counts a mock server, whose routes follow the source of Aegis 0.5.0.

use std::time::Duration;

use axum::extract::Query;
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use serde_json::{Value, json};

use super::listing::PAGE_RECORDS;
use super::*;
use crate::adapter::aegis::AegisSettings;
use crate::adapter::aegis::survey::oversized::tests::frame;
use crate::adapter::{Adapter, RejoinEvidence};
use crate::copies::DataDir;

fn fixed(response: Value) -> MethodRouter {
    get(async move || Json(response))
}

async fn serve(routes: Vec<(&str, MethodRouter)>) -> Aegis {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = AegisSettings {
        address: listener.local_addr().unwrap().to_string(),
        node_id: "db1".to_owned(),
        advertised: None,
        timeout: Duration::from_secs(60),
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Peers,
    };
    let mut router = Router::new();
    for (path, route) in routes {
        router = router.route(&format!("/api/v1/{path}"), route);
    }
    tokio::spawn(axum::serve(listener, router).into_future());
    Aegis::new(settings, None).unwrap()
}

/// Counts a server whose data directory has one compressed file.
async fn count(aegis: Aegis, file: &str) -> Result<Reading, DataError> {
    count_with_content(aegis, file, b"NCZL").await
}

async fn count_with_content(
    aegis: Aegis,
    file: &str,
    content: &[u8],
) -> Result<Reading, DataError> {
    let (adapter, directory) = (Adapter::Aegis(aegis), tempfile::tempdir().unwrap());
    let path = directory.path().join(file);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, content).unwrap();
    let survey = adapter.survey(&DataDir::open(directory.path(), None).unwrap());
    let context = Context {
        server: Server::Trial,
        known: KnownItems::default(),
        graph: None,
        not_before: None,
        unix_ms: 0,
    };
    Ok(adapter
        .count(&context, async { Ok(survey.unwrap()) })
        .await?
        .0)
}

#[tokio::test]
async fn missing_route_affects_only_its_model() {
    let aegis = serve(vec![
        ("objects/buckets", fixed(json!({ "buckets": ["scans"] }))),
        ("objects/buckets/scans", fixed(json!({ "objects": 50 }))),
        ("queues", fixed(json!([{ "name": "mail", "size": 3 }]))),
    ]);
    let inventory = "queues = { url = '/api/v1/queues', pointer = '', item_pointer = '/size' }";
    let aegis = aegis
        .await
        .with_inventory(toml::from_str(inventory).unwrap());
    let reading = count(aegis.unwrap(), "geo.ncb").await.unwrap();
    assert_eq!(reading.count("objects", "scans"), Some(50));
    assert_eq!(reading.count("queues", "mail"), Some(3));
    assert!(reading.lacks("documents"));
    assert_eq!(reading.uncounted(), ["geo"]);

    let without_routes = serve(Vec::new()).await.probe_count().await;
    assert_eq!(without_routes, Err(DataError::NotCountable));
}

#[tokio::test]
async fn key_with_a_ttl_shows_that_its_compressed_file_was_read() {
    let key = json!({ "key": "cart", "ttl": 60, "updated_at": "1970-01-01T00:00:01.5Z" });
    let aegis = serve(vec![
        ("admin/database", fixed(json!({ "total_keys": 1 }))),
        ("kv/keys", fixed(json!({ "keys": [key] }))),
    ]);
    let reading = count(aegis.await, "kv_store.json").await.unwrap();
    assert_eq!(reading.total("keys"), Some(0));
    assert!(reading.unread_files["keys"].is_empty());
    let expiring = reading.states["keys"].expiring.unwrap();
    assert_eq!((expiring.count, expiring.last_expiry_unix_ms), (1, 61_500));
}

#[tokio::test]
async fn oversized_collection_fails_the_count_if_the_version_is_unknown() {
    let count = async |json_bytes| {
        let without_health = serve(vec![("documents/collections", fixed(json!([])))]).await;
        count_with_content(without_health, "documents/orders.json", &frame(json_bytes)).await
    };
    count(1 << 20).await.unwrap();
    let error = count(65 << 20).await.unwrap_err();
    assert!(matches!(error, DataError::Unhealthy { .. }), "{error}");
}

/// Aegis copies the graph when the request arrives, so an early request would miss a later loss.
#[tokio::test]
async fn graph_is_not_requested_early() {
    let moment = Instant::now() + Duration::from_millis(300);
    let graph = async move || {
        let nodes = Vec::from_iter((Instant::now() < moment).then(|| json!({ "id": "lost" })));
        sleep_until(moment + Duration::from_millis(50)).await;
        Json(json!({ "nodes": nodes, "edges": [] }))
    };
    let aegis = serve(vec![
        ("documents/collections", fixed(json!([]))),
        ("graph/data", get(graph)),
    ]);
    let context = Context {
        server: Server::Trial,
        known: KnownItems::default(),
        graph: None,
        not_before: Some(moment),
        unix_ms: 0,
    };
    let counted = aegis.await.count(&context, async { Ok(None) }).await;
    assert_eq!(counted.unwrap().0.total("graph"), Some(0));
}

#[tokio::test]
async fn pages_list_each_record_once() {
    #[derive(Deserialize)]
    struct Page<K> {
        start: Option<K>,
        limit: usize,
    }
    fn entries(start: u64, limit: usize) -> Value {
        let entries = (start..=PAGE_RECORDS).take(limit);
        json!({ "entries": Vec::from_iter(entries.map(|seq| json!({ "seq": seq }))) })
    }
    let ledger = async |Query(it): Query<Page<u64>>| Json(entries(it.start.unwrap_or(0), it.limit));
    let stuck = async |Query(it): Query<Page<u64>>| Json(entries(0, it.limit));
    let scan = async |Json(page): Json<Page<String>>| {
        let keys = (0..=PAGE_RECORDS).map(|n| format!("{n:09}"));
        let keys = keys.filter(|key| Some(key) >= page.start.as_ref());
        let rows = keys.take(page.limit).map(|key| json!({ "key": key }));
        Json(json!({ "rows": Vec::from_iter(rows) }))
    };
    let aegis = serve(vec![
        ("ledger/ledgers/a/entries", get(ledger)),
        ("ledger/ledgers/stuck/entries", get(stuck)),
        ("widecolumn/tables/a/scan", post(scan)),
    ])
    .await;
    for (model, item, expected) in [
        ("ledger", "a", Some(PAGE_RECORDS + 1)),
        ("widecolumn", "a", Some(PAGE_RECORDS + 1)),
        ("ledger", "stuck", None),
    ] {
        let listing = aegis.models()[model].listing.as_ref().unwrap();
        let listed = aegis.hash_listed(model, listing, item).await;
        assert_eq!(listed.ok().map(|it| it[item].count), expected, "{model}");
    }
}

#[test]
fn records_are_compared_whole_if_no_fields_are_named() {
    let [first, second] = [1, 2].map(|n| {
        let mut listed = listing::Listed::default();
        listed.add(&json!({ "n": n }), &[""; 0]);
        listed.fingerprint
    });
    assert!(!first.matches(&second));
}
