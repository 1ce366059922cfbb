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

#[tokio::test(flavor = "multi_thread")]
async fn suggested_roll_starts_an_upgraded_package_and_can_be_rolled_back() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let script = r#"au cluster set --url-allow upload://; within 20 says '^OK' au status
        mint 1.1.0 "$INSTALLED.new"; mv "$INSTALLED.new" "$INSTALLED"
        within 20 says 'roll VERSION --file /' au status
        roll 1.1.0 $(au status | sed -n 's/.*aegis-updates roll VERSION//p')
        within 20 says '1.1.0 on n1' au status; fails says 'node accept' au status
        au rollback; within 20 says '^OK 3 nodes on 1.0.0' au status"#;
    run_cases(&cluster, &[("one upgraded host", script)]).await;
}
