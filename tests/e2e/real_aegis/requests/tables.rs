//! SQL tables, in the default database and in others.

use std::fs;

use serde_json::json;

use super::node::Node;

pub async fn renamed_table_is_live_and_missing_after_a_restart(node: &mut Node) {
    node.sql(
        "shop",
        "CREATE TABLE old (id INT); INSERT INTO old VALUES (1), (2); ALTER TABLE old RENAME TO new",
    )
    .await;
    let items = ["shop/old", "shop/new"];
    let live = node.count().await;
    assert_eq!(items.map(|it| live.count("sql", it)), [None, Some(2)]);
    node.restart().await;
    for reading in [node.trial(&[]).await, node.count().await] {
        assert_eq!(items.map(|it| reading.count("sql", it)), [Some(2), None]);
    }

    // The file now has more rows under this name than the process.
    node.sql(
        "shop",
        "CREATE TABLE a (id INT); INSERT INTO a VALUES (1), (2), (3); CREATE TABLE b (id INT);
         ALTER TABLE a RENAME TO c; ALTER TABLE b RENAME TO a",
    )
    .await;
    let live = node.count().await;
    assert_eq!(
        ["shop/a", "shop/c"].map(|it| live.count("sql", it)),
        [Some(0), Some(3)]
    );
}

pub async fn own_statements_are_told_apart(node: &Node) {
    let before = node.aegis().statement_counters(true).await.unwrap();
    node.trial(&["sql"]).await;
    node.sql("shop", "SELECT * FROM old").await;
    let after = node.aegis().statement_counters(true).await.unwrap();
    let own = after.own.total - before.own.total;
    assert!(own > 0);
    assert_eq!(after.all.total - before.all.total, own + 1);
}

pub async fn failed_query_is_not_a_missing_table(node: &Node) {
    node.proxy().rewrite = Some(("SELECT 1", "SELECT missing"));
    let reading = node.trial(&[]).await;
    assert_eq!(Vec::from_iter(reading.refused().map(|it| it.0)), ["sql"]);
    node.proxy().rewrite = None;
}

pub async fn file_that_is_not_loaded_survives_a_count(node: &mut Node) {
    node.sql(
        "source",
        "CREATE TABLE t (id INT); INSERT INTO t VALUES (1)",
    )
    .await;
    fs::copy(
        node.path("databases/source.json"),
        node.path("databases/restored.json"),
    )
    .unwrap();
    node.count().await;
    node.restart().await;
    assert_eq!(node.trial(&[]).await.count("sql", "restored/t"), Some(1));
}

pub async fn every_row_is_compared(node: &mut Node) {
    node.stop().await;
    let mut rows = vec![r#"{"values":[{"Integer":1}]}"#; 100_000];
    rows.push(r#"{"values":[{"Integer":2}]}"#);
    let column = json!({ "name": "id", "data_type": "Integer", "nullable": true });
    let file = json!({
        "tables": [{ "name": "t", "columns": ["id"], "rows": ["@"] }],
        "schemas": [{ "name": "t", "constraints": [], "columns": [column] }],
        "indexes": {},
    });
    let path = node.path("databases/large.json");
    fs::write(&path, file.to_string().replace("\"@\"", &rows.join(","))).unwrap();
    node.restart().await;
    for database in ["default", "source"] {
        node.sql(
            database,
            r#"CREATE TABLE "a b" (id INT); INSERT INTO "a b" VALUES (1), (2);
            BEGIN; DELETE FROM "a b" WHERE id = 1; COMMIT"#,
        )
        .await;
    }
    // No query can name this table.
    node.sql("source", "CREATE TABLE table (id INT)").await;
    let before = node.trial(&["sql"]).await;
    assert_eq!(before.count("sql", "large/t"), Some(100_001));
    assert_eq!(before.items("sql"), node.count().await.items("sql"));
    assert!(before.unlisted().is_empty());

    node.sql("large", "UPDATE t SET id = 3 WHERE id = 2").await;
    let changed = before.changed_values(&node.trial(&["sql"]).await);
    assert_eq!(changed[0].to_string(), "sql: values differ in large/t");
    node.sql("large", "DROP TABLE t").await;
}
