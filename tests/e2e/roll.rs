//! Tests one roll under load, with the same checks as the demo.

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::verdict::judge;
use aegis_updates_testbed::{acts, stage};

#[tokio::test(flavor = "multi_thread")]
async fn a_roll_through_real_processes_fails_no_request() {
    let mut cluster = stage::cluster().await;
    let played = acts::roll(&mut cluster, &Recipe::sound("1.1.0"))
        .await
        .unwrap();
    // Ignore the request rate and the observer's scan gaps, which depend on the machine's other
    // load.
    let bad: Vec<_> = judge(&played.act)
        .into_iter()
        .filter(|verdict| !verdict.ok && !["load", "observer"].contains(&verdict.what))
        .collect();
    assert!(bad.is_empty(), "{bad:#?}");
    assert!(played.act.load.sent.len() > 1_000);
}
