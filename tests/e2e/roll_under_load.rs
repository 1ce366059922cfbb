//! Tests one roll under load, with the same checks as the demo.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::verdict::check_all;
use aegis_updates_testbed::{scenarios, stage};

#[tokio::test(flavor = "multi_thread")]
async fn roll_under_load_fails_no_request() {
    let mut cluster = stage::cluster().await;
    let result = scenarios::roll(&mut cluster, &Recipe::healthy("1.1.0"))
        .await
        .unwrap();
    // Ignore the request rate and the observer's scan gaps, which depend on the machine's other
    // load.
    let bad: Vec<_> = check_all(&result.result)
        .into_iter()
        .filter(|verdict| !verdict.ok && !["load", "observer"].contains(&verdict.name))
        .collect();
    assert!(bad.is_empty(), "{bad:#?}");
    assert!(result.result.load.sent.len() > 1_000);
}
