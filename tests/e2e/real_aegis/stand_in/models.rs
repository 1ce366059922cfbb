//! The stand-in's seven models of 0.5.0, and models whose route a binary lacks.

use serde_json::json;

use super::fixture::{OPEN, StandIn};
use crate::data_loss::{FAILED, NEEDS_OPERATOR, assert_output};
use crate::real_aegis::traffic::Model;

/// Each model's name, the route of one collection, and the field with its count.
const MODELS: [(&str, &str, &str); 7] = [
    ("columnar", "columnar/tables/sales", "rows"),
    ("fulltext", "fts/indexes/all%20articles", "documents"),
    ("geo", "geo/collections/cities", "count"),
    ("ledger", "ledger/ledgers/audit", "entries"),
    ("objects", "objects/buckets/scans", "objects"),
    ("vectors", "vector/collections/faces", "count"),
    ("widecolumn", "widecolumn/tables/profiles", "rows"),
];
const RECORDS: u64 = 30;

/// Whether the route reads a collection of one of these models.
pub fn is_route_of_later_model(route: &str) -> bool {
    let mut bases = MODELS.iter().filter_map(|it| it.1.rsplit_once('/'));
    bases.any(|(base, _)| route.starts_with(&format!("/api/v1/{base}/")))
}

async fn fill_all(aegis: &StandIn) {
    for (_, collection, _) in MODELS {
        aegis.fill(collection, RECORDS).await;
    }
}

async fn assert_all_kept(aegis: &StandIn) {
    for (model, collection, count) in MODELS {
        assert_eq!(aegis.get(collection).await[count], RECORDS, "{model}");
    }
}

fn accept_all() -> String {
    format!("--accept-loss {}", MODELS.map(|it| it.0).join(","))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn release_that_loses_or_alters_records_is_refused() {
    let aegis = StandIn::start("0.5.0", &[OPEN]).await;
    fill_all(&aegis).await;
    aegis.save().await;
    let pid = aegis.pid();
    for (release, advice) in [
        ("0.6.0 empties-models", accept_all().as_str()),
        ("0.6.0 drops-a-record", &accept_all()),
        // No route lists vectors or full text.
        (
            "0.6.0 alters-values",
            "--accept-loss columnar,geo,ledger,objects,widecolumn",
        ),
    ] {
        assert_output(&aegis.try_roll(release, "").await, FAILED, &[advice]);
    }
    assert_eq!(aegis.pid(), pid);
    aegis.roll("0.6.0").await;
    assert_all_kept(&aegis).await;
}

/// The release alters only the last record.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn listings_are_compared_beyond_their_first_page() {
    let aegis = StandIn::start("0.5.0", &[OPEN]).await;
    for collection in ["ledger/ledgers/long", "widecolumn/tables/long"] {
        aegis.fill(collection, 10_001).await;
    }
    aegis.save().await;
    let refused = aegis.try_roll("0.6.0 alters-values", "").await;
    assert_output(&refused, FAILED, &["--accept-loss ledger,widecolumn"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn rollback_to_a_version_without_the_models_needs_consent() {
    let aegis = StandIn::start("0.4.0", &[OPEN]).await;
    aegis.roll("0.5.0").await;
    fill_all(&aegis).await;
    aegis.write(Model::Keys, 0..20).await;
    aegis
        .roll_back("", NEEDS_OPERATOR, &[&accept_all()], "0.5.0")
        .await;
    assert_all_kept(&aegis).await;

    // Released builds counted these models' files as `other-files`.
    aegis
        .roll_back("--accept-loss other-files", 0, &[], "0.4.0")
        .await;
    aegis.assert_holds(Model::Keys, 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn missing_route_is_a_loss_and_disables_no_other_check() {
    const RENAMED: &str = "0.6.0 renames-collections";
    let aegis = StandIn::start("0.5.0", &[OPEN]).await;
    aegis
        .post("documents/collections", json!({ "name": "items" }))
        .await;
    aegis.write(Model::Documents, 0..20).await;
    aegis.write(Model::Keys, 0..20).await;
    let consent = "--accept-loss documents";
    assert_output(&aegis.try_roll(RENAMED, "").await, FAILED, &[consent]);
    assert_output(&aegis.try_roll(RENAMED, consent).await, 0, &[]);

    let refused = aegis.try_roll("0.6.1 renames-collections empties-keys", "");
    assert_output(&refused.await, FAILED, &["--accept-loss keys"]);
    aegis.roll("0.6.1 renames-collections").await;
    let copies = aegis.node.run_json("node copies n1").await;
    assert_eq!(copies["copies"].as_array().unwrap().len(), 2, "{copies}");
    aegis.assert_holds(Model::Keys, 0..20).await;
    assert_eq!(aegis.get("documents/sets").await[0]["document_count"], 20);
}
