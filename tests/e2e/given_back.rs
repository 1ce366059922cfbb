//! Tests a loss of quorum while a node is drained but has no restart permit yet. Its host returns
//! it to rotation and never stops its database.

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::limits::PERMIT_WAIT;
use aegis_updates_core::plans::progress::Step;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::timings::Timings;
use hyper::StatusCode;
use tokio::time::Instant;

use crate::quorum_loss::{Fate, bring_back, says, take_away};
use crate::rolls::{NAMES, Roll, all_run};

/// Long enough that the quorum is lost before the restart permit, even if a busy machine reads the
/// journal late.
const DRAIN_GRACE: Millis = Millis(6_000);

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_is_put_back_by_its_own_host() {
    let mut timings = Timings::DEMO;
    timings.drain_grace = DRAIN_GRACE;
    let mut cluster = stage::cluster_on(timings, &Recipe::sound("1.0.0")).await;
    let observer = stage::observe(&cluster).await;
    let mut roll = Roll::begin(&cluster).await;
    let stand = roll.until_second_enters(Step::Draining).await;
    let in_hand = &stand.in_hand;
    says(&cluster, in_hand, StatusCode::SERVICE_UNAVAILABLE, PATIENCE).await;
    let lives = || {
        let record = observer.record();
        let life = |name| record.running(name).map(|process| process.life);
        NAMES.map(life)
    };
    let before = lives();
    let others = [stand.updated.clone(), stand.last.clone()];
    take_away(&mut cluster, &others, Fate::Frozen).await;
    let lost = Instant::now();
    let started = observer.record().starts(in_hand, roll.from_ms);
    assert_eq!(started, 0, "the loss came after the restart permit");
    says(&cluster, in_hand, StatusCode::OK, PERMIT_WAIT.as_duration()).await;
    println!("back in traffic {:?} after the loss", lost.elapsed());
    assert_eq!(lives(), before, "a database was restarted");
    bring_back(&mut cluster, &others, Fate::Frozen).await;

    // The outage outlasted the grace period, so the updated node is rolled back. The drained node
    // was never changed.
    assert_eq!(
        roll.end().await,
        "RolledBack",
        "{:#?}",
        roll.facts().collect::<Vec<_>>()
    );
    all_run(&cluster, &observer, &roll.old).await;
    let starts = |name: &String| observer.record().starts(name, roll.from_ms);
    let starts = [&stand.updated, in_hand, &stand.last].map(starts);
    assert_eq!(starts, [2, 0, 0]);
}
