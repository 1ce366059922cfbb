//! Generated rounds of rolls, reboots and restarts, on one lab host with the package and the real
//! aegis-server. An alarm needs a loss or a gap in our protection, and a loss needs an alarm (R22).
//!
//! The steps are in `tests/lab/alarms.sh`. The variables are those of the data rounds, but `PACKAGE`
//! selects the build.

mod checker;
mod round;
mod script;

use super::harness::lab;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites alarm-rounds"]
async fn random_rounds_raise_only_true_alarms() {
    lab::run_batch(
        "alarm-rounds",
        "rounds::alarms::isolated_round",
        script::describe,
    )
    .await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    lab::run_job(round::run);
}
