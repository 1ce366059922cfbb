//! A model that aegis-updates does not know: the queues of the stand-in's invented version 9.

use super::fixture::{OPEN, StandIn};
use crate::data_loss::{FAILED, NEEDS_OPERATOR, ROLLED_BACK, assert_output};
use crate::real_aegis::traffic::Model;

const QUEUE: &str = "queue/queues/jobs";
const CONSENT: &str = "--accept-loss other-files";
const REFUSAL: [&str; 2] = ["queues.ncb", CONSENT];
const INVENTORY: &str = r#"
[database.inventory.queues]
url = "/api/v1/queue/queues"
pointer = "/queues"
item_url = "/api/v1/queue/queues/{name}"
item_pointer = "/messages"
files = ["queues.ncb"]
"#;

async fn assert_messages(aegis: &StandIn, count: u64) {
    assert_eq!(aegis.get(QUEUE).await["messages"], count);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn release_that_empties_it_is_refused() {
    const EMPTIES: &str = "9.1.0 empties-models";
    let aegis = StandIn::start("9.0.0", &[OPEN]).await;
    aegis.fill(QUEUE, 50).await;
    // The records reach their file only at the stop, so the rehearsal cannot see the loss.
    assert_output(
        &aegis.try_roll(EMPTIES, "").await,
        ROLLED_BACK,
        &["queues.ncb"],
    );
    aegis.assert_serves("9.0.0").await;
    assert_messages(&aegis, 50).await;

    let pid = aegis.pid();
    assert_output(&aegis.try_roll(EMPTIES, "").await, FAILED, &REFUSAL);
    assert_eq!(aegis.pid(), pid);
    aegis.roll("9.1.0").await;
    assert_messages(&aegis, 50).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn rollback_that_hides_it_needs_consent_unless_it_is_empty() {
    let aegis = StandIn::start("0.6.0", &[OPEN]).await;
    aegis.roll("9.0.0").await;
    // These keys are in the redo log, which a clean stop empties.
    aegis.write(Model::Keys, 0..20).await;
    aegis.roll_back("", 0, &[], "0.6.0").await;
    aegis.assert_holds(Model::Keys, 0..20).await;

    aegis.roll("9.0.0").await;
    aegis.fill(QUEUE, 50).await;
    // The first attempt finds the records only after the stop, and the second in its rehearsal.
    for is_restarted in [true, false] {
        let pid = aegis.pid();
        aegis.roll_back("", NEEDS_OPERATOR, &REFUSAL, "9.0.0").await;
        assert_messages(&aegis, 50).await;
        assert_eq!(aegis.pid() != pid, is_restarted);
    }

    aegis.write(Model::Keys, 20..40).await;
    aegis.roll_back(CONSENT, 0, &[], "0.6.0").await;
    aegis.assert_holds(Model::Keys, 0..40).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn configuration_gets_it_counted() {
    let mut aegis = StandIn::start("9.0.0", &[OPEN]).await;
    aegis.node.start_daemon(INVENTORY).await;
    aegis.fill(QUEUE, 50).await;
    aegis.save().await;
    // The file's size does not show the loss of one record.
    let (release, consent) = ("9.1.0 drops-a-record", "--accept-loss queues");
    assert_output(
        &aegis.try_roll(release, "").await,
        FAILED,
        &["1 of 50", consent],
    );
    assert_messages(&aegis, 50).await;
    assert_output(&aegis.try_roll(release, consent).await, 0, &[]);
    assert_messages(&aegis, 49).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server for the stand-in: cargo xtask test --real"]
async fn mistyped_route_does_not_let_a_rollback_hide_it() {
    let mut aegis = StandIn::start("0.6.0", &[OPEN]).await;
    let mistyped = INVENTORY.replace("/queue/", "/qeue/");
    aegis.node.start_daemon(&mistyped).await;
    aegis.roll("9.0.0").await;
    aegis.fill(QUEUE, 50).await;
    aegis.save().await;
    let consent = "--accept-loss queues";
    aegis
        .roll_back("", NEEDS_OPERATOR, &[consent], "9.0.0")
        .await;
    assert_messages(&aegis, 50).await;
    aegis
        .roll_back(consent, 0, &["its route returns 404"], "0.6.0")
        .await;
}
