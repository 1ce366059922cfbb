//! Tests that `status` suggests only commands that lead to one version.

use aegis_updates_testbed::stage;

use crate::inputs::run_cases;

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_irreversible_roll_is_not_answered_with_an_older_rollback() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let script = r#"mint 1.1.0 a; mint 2.0.0 b; roll 1.1.0 --url $WEB/a --sha256 $(sha a)
        roll 2.0.0 --url $WEB/b --sha256 $(sha b) --irreversible --canary 1 || true; au plan cancel p-2
        within 20 says 'aegis-updates roll 2.0.0' au status; fails says 'aegis-updates rollback' au status
        roll 2.0.0; within 20 says '^OK 3 nodes on 2.0.0' au status"#;
    run_cases(&cluster, &[("cancelled after the canary", script)]).await;
}
