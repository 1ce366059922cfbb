//! Uses a mock as a stand-in for versions after 0.3.0, and the text `NCZL` for a compressed file.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, UNIX_EPOCH};

use aegis_shield::SqlInjectionDetector;
use aegis_updates_model::data::reading::{Count, Reading};
use axum::http::StatusCode;
use axum::routing::post;
use serde_json::json;

use super::query::{BUILDER_PATH, QUERY_PATH};
use super::*;
use crate::adapter::RejoinEvidence;
use crate::adapter::aegis::AegisSettings;
use crate::adapter::aegis::count::KnownItems;
use crate::adapter::aegis::survey::series::SERIES_FILE;
use crate::copies::DataDir;

const STARTED_UNIX_MS: u64 = 10;
const SHOP: &str = "databases/shop.json";

/// Whether Aegis's own detector sees no sign of an injection in the query or statement of a request.
fn passes_shield(body: &str) -> bool {
    static DETECTOR: LazyLock<SqlInjectionDetector> = LazyLock::new(SqlInjectionDetector::new);
    let request: serde_json::Value = serde_json::from_str(body).unwrap();
    let sql = request["sql"].as_str().or(request["query"].as_str());
    DETECTOR.analyze(sql.unwrap()).score == 0
}

/// Starts a server that responds with 429 to the first `refused` requests on the query route. Also
/// returns the number of requests on that route. It refuses any query that the shield scores.
async fn server(refused: usize) -> (Aegis, Arc<AtomicUsize>) {
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let query = move |body: String| async move {
        match counter.fetch_add(1, Ordering::Relaxed) < refused {
            true => Err(StatusCode::TOO_MANY_REQUESTS),
            false if !passes_shield(&body) => Err(StatusCode::FORBIDDEN),
            false if body.contains("missing") => Err(StatusCode::INTERNAL_SERVER_ERROR),
            false => Ok(json!({ "data": { "rows": execute(&body) } }).to_string()),
        }
    };
    let builder = async |body: String| match passes_shield(&body) {
        true => Ok(r#"{"error":"Table not found: missing"}"#),
        false => Err(StatusCode::FORBIDDEN),
    };
    let routes = axum::Router::new()
        .route(QUERY_PATH, post(query))
        .route(BUILDER_PATH, post(builder));
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = AegisSettings {
        address: socket.local_addr().unwrap().to_string(),
        node_id: "n1".to_owned(),
        advertised: None,
        timeout: Duration::from_secs(60),
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Peers,
    };
    tokio::spawn(axum::serve(socket, routes).into_future());
    (Aegis::new(settings, None).unwrap(), requests)
}

/// A table has two rows, unless its name says otherwise. `capped` has more than it returns.
fn execute(query: &str) -> Vec<[usize; 1]> {
    let is_past_end = query.contains("OFFSET") && !query.contains("OFFSET 0");
    let count = match query.contains("empty") || is_past_end && !query.contains("capped") {
        true => 0,
        false if query.contains("large") => 100_000,
        false => 2,
    };
    vec![[0]; count]
}

/// Creates files from their names, texts and times of modification.
fn directory(files: &[(&str, &str, u64)]) -> (tempfile::TempDir, DataDir) {
    let directory = tempfile::tempdir().unwrap();
    for (name, text, unix_ms) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        let modified = UNIX_EPOCH + Duration::from_millis(*unix_ms);
        fs::File::open(path)
            .unwrap()
            .set_modified(modified)
            .unwrap();
    }
    let data = DataDir::open(directory.path(), None).unwrap();
    (directory, data)
}

fn items(counts: &[(&str, u64)]) -> Items {
    counts.iter().map(|it| (it.0.to_owned(), it.1)).collect()
}

/// Returns the reading of a trial that has counted these tables and rewritten this file.
async fn trial(name: &str, text: &str, counts: &[(&str, u64)]) -> Reading {
    let (aegis, _) = server(0).await;
    let (_directory, data) = directory(&[(name, text, STARTED_UNIX_MS + 1)]);
    let survey = Survey::after_start(STARTED_UNIX_MS, || {
        Survey::read(&data, &[].into()).map(Some)
    });
    let (survey, items) = (survey.await.unwrap().unwrap(), items(counts));
    let content = aegis.table_content(&items, &data, &survey).await.unwrap();
    Reading {
        models: [("sql".to_owned(), Count::Exact(items))].into(),
        contents: [("sql".to_owned(), content)].into(),
        ..Reading::default()
    }
}

#[tokio::test]
async fn compressed_second_database_never_proves_equality() {
    for (name, text, table, is_proof) in [
        (SHOP, "NCZL", "shop/orders", false),
        (SHOP, "NCZL", "prices", false),
        ("databases/default.json", "NCZL", "prices", true),
        // A crash leaves such files.
        (SHOP, "{", "prices", true),
        (SHOP, "\0\0", "prices", true),
    ] {
        let reading = trial(name, text, &[(table, 2)]).await;
        assert_eq!(
            reading.has_same_records("sql", &reading),
            is_proof,
            "{name}: {text:?}, {table}"
        );
    }
}

#[tokio::test]
async fn database_without_named_tables_may_be_decompressed_but_not_emptied() {
    let compressed = trial(SHOP, "NCZL", &[]).await;
    let text = r#"{"tables":[{"name":"orders","rows":[1,2]}],"schemas":[]}"#;
    let plain = trial(SHOP, text, &[("shop/orders", 2)]).await;
    let emptied = trial(SHOP, r#"{"tables":[],"schemas":[]}"#, &[]).await;
    assert_eq!(compressed.changed_values(&plain), []);
    assert_eq!(compressed.changed_values(&emptied).len(), 1);
}

#[tokio::test]
async fn listing_below_the_count_is_complete_if_no_row_follows() {
    let reading = trial(
        "databases/default.json",
        "NCZL",
        &[("orders", 3), ("capped", 3)],
    )
    .await;
    assert_eq!(reading.unlisted()["sql"], ["capped"]);
}

#[test]
fn compressed_database_is_unread_only_if_the_first_save_omits_it() {
    for (modified, saved, unix_ms, expected) in [
        (11, 9, 20, Some(false)),
        (9, 12, 20, Some(true)),
        (9, 9, 20, None),
        (9, 9, 100_000, Some(true)),
    ] {
        let (_directory, data) = directory(&[(SHOP, "NCZL", modified), (SERIES_FILE, "x", saved)]);
        let survey = Survey::read(&data, &[].into()).unwrap();
        let context = Context {
            server: Server::Live {
                started_unix_ms: STARTED_UNIX_MS,
                has_copy: false,
            },
            known: KnownItems::default(),
            graph: None,
            not_before: None,
            unix_ms,
        };
        let actual = is_unread(&survey.databases["shop"], &survey, &context);
        assert_eq!(actual.ok(), expected, "{modified}, {saved}, {unix_ms}");
    }
}

#[tokio::test]
async fn table_takes_one_query_for_each_page() {
    for (table, count, queries) in [
        ("empty", Some(0), 2),
        ("missing", None, 2),
        ("large", Some(100_000), 3),
    ] {
        let (aegis, requests) = server(0).await;
        let names = [table, "orders"].map(str::to_owned).into();
        let counts = aegis
            .count_tables("shop", names, &Items::new())
            .await
            .unwrap();
        assert_eq!((counts.get(table).copied(), counts["orders"]), (count, 2));
        assert_eq!(requests.load(Ordering::Relaxed), queries, "{table}");
    }
}

#[tokio::test]
async fn live_rows_are_counted_without_a_union() {
    let (aegis, requests) = server(0).await;
    let counter = live_rows::RowCounter::new(&aegis, aegis.address());
    let stored = items(&[("orders", 2), ("prices", 5), ("unused", 0)]);
    let counts = Vec::from_iter(counter.count(&stored).await.into_values());
    assert_eq!(counts, [Ok(2), Ok(2), Ok(0)]);
    assert_eq!(requests.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn awkward_table_is_queried_only_if_that_passes_the_shield() {
    let harmless = [
        "union",
        "sleep",
        "shutdowns",
        "t0x1234",
        "public.orders",
        "`a b`",
        "`price (eur)`",
        "`growth %`",
        "`a=b`",
        "`a--`",
        "`a#`",
        "`it's`",
    ];
    let scored = [
        "shutdown",
        "app.Shutdown",
        "xp_cmdshell",
        "information_schema.tables",
        "t0x0x12345678",
        "`union select`",
        "`or 1=1`",
        "`xor 'a'='a'`",
        "`a; drop b`",
        "`/* a */`",
        "`sleep (min)`",
        "`benchmark(1)`",
        "`load_file(a)`",
        "`char(1,2)`",
        "`concat(a)`",
        "`pg_sleep(1)`",
        "`updatexml(a)`",
        "`extractvalue(a)`",
        "`cast(a as b)`",
        "`convert(a as b)`",
        "`if(a,b,c)`",
        "`waitfor delay`",
        "`into outfile`",
        "`into @a`",
        "`exec sp_a`",
        "`execute xp_a`",
        "`order by 10`",
        "`group by a having`",
        "`%2527`",
        "`like '%'`",
        "`\\u0027`",
    ];
    for name in harmless.into_iter().chain(scored) {
        let is_harmless = harmless.contains(&name);
        let query = json!({ "sql": format!("SELECT * FROM {name}") });
        assert_eq!(passes_shield(&query.to_string()), is_harmless, "{name}");

        let (aegis, requests) = server(0).await;
        let stored = items(&[(name, 2)]);
        let names = stored.keys().cloned().collect();
        let counts = aegis.count_tables("shop", names, &stored).await;
        assert_eq!(counts.as_ref(), Ok(&stored), "{name}");
        assert!(aegis.select("*", "shop", name, 0).await.is_ok(), "{name}");
        assert!(aegis.try_select("shop", name).await.is_ok(), "{name}");
        let counter = live_rows::RowCounter::new(&aegis, aegis.address());
        assert_eq!(
            counter.count(&stored).await[name].is_ok(),
            is_harmless,
            "{name}"
        );
        assert_eq!(requests.load(Ordering::Relaxed) > 0, is_harmless, "{name}");
    }
}

#[test]
fn statements_in_the_manual_and_the_deployment_files_pass_the_shield() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut paths = vec![root.join("docs"), root.join("deploy")];
    let mut checked = 0;
    while let Some(path) = paths.pop() {
        let entries = fs::read_dir(&path).into_iter().flatten();
        paths.extend(entries.map(|entry| entry.unwrap().path()));
        let text = fs::read_to_string(&path).unwrap_or_default();
        for (at, _) in text.match_indices(r#"{"sql": ""#) {
            let mut values = serde_json::Deserializer::from_str(&text[at..]).into_iter();
            let request: serde_json::Value = values.next().unwrap().unwrap();
            assert!(passes_shield(&request.to_string()), "{request}");
            checked += 1;
        }
    }
    assert!(checked > 0);
}

#[tokio::test]
async fn only_required_queries_wait_after_a_429() {
    let (aegis, requests) = server(2).await;
    let tables = items(&[("orders", 2), ("prices", 2)]);
    assert_eq!(aegis.fingerprint_equal_counts(&tables).await, Ok(None));
    assert_eq!(requests.load(Ordering::Relaxed), 1);

    let names = tables.keys().cloned().collect();
    let started = tokio::time::Instant::now();
    let counts = aegis.count_tables("shop", names, &Items::new()).await;
    assert!(started.elapsed() >= Duration::from_millis(300));
    assert_eq!(counts, Ok(tables));
}

#[test]
fn name_cannot_extend_a_query() {
    for name in ["orders", "public.orders", "\"a; b\"", "`a\"b`"] {
        assert!(is_identifier(name), "{name}");
    }
    for name in ["a; DROP TABLE b", "\"a\"; DROP TABLE \"b\"", "\"a", "a--"] {
        assert!(!is_identifier(name), "{name}");
    }
    assert_eq!(split("\"a/b\""), ("default", "\"a/b\""));
    assert_eq!(split("shop/\"a/b\""), ("shop", "\"a/b\""));
}

#[test]
fn live_database_is_queried_only_if_that_cannot_destroy_its_file() {
    use Source::{File, Queries, Skipped};
    // The process started at 10.
    for (form, modified_unix_ms, saved_unix_ms, has_copy, expected) in [
        ("plain", 11, 12, false, File),
        ("plain", 9, 9, false, File),
        ("plain", 9, 12, false, Skipped),
        ("plain", 9, 12, true, Queries),
        ("read-only", 9, 12, false, Queries),
        ("renamed", 11, 12, false, Queries),
        ("compressed", 11, 12, false, Queries),
        ("compressed", 9, 9, false, Skipped),
        ("cut off", 9, 9, true, Skipped),
        ("cut off", 11, 12, false, Queries),
    ] {
        let database = Database {
            rows: [("plain".to_owned(), 1)].into(),
            schemas: [form.to_owned()].into(),
            is_opaque: false,
        };
        let file = Stored {
            bytes: 1,
            first_byte: if form == "compressed" { b'N' } else { b'{' },
            modified_unix_ms,
            is_writable: form != "read-only",
            content: (!matches!(form, "compressed" | "cut off")).then_some(database),
        };
        let server = Server::Live {
            started_unix_ms: 10,
            has_copy,
        };
        assert_eq!(
            source(&file, server, saved_unix_ms, true),
            expected,
            "{file:?}"
        );
    }
}
