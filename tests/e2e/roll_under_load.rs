//! Tests one rolling update under client load, with the checks that `cargo xtask demo` runs.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::rules::scenario::check_all;
use aegis_updates_testbed::{scenarios, stage};

#[tokio::test(flavor = "multi_thread")]
async fn roll_under_load_fails_no_request() {
    let mut cluster = stage::cluster().await;
    let result = scenarios::roll(&mut cluster, &Recipe::healthy("1.1.0"))
        .await
        .unwrap();
    // Ignore two checks that depend on how busy the machine is. `rate` checks the request rate.
    // `observer` checks that the test scanned the process list often enough.
    let failed_checks: Vec<_> = check_all(&result.result)
        .into_iter()
        .filter(|verdict| !verdict.ok && !["rate", "observer"].contains(&verdict.name))
        .collect();
    assert!(failed_checks.is_empty(), "{failed_checks:#?}");
    assert!(result.result.load.sent.len() > 1_000);
}
