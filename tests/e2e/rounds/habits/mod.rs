//! Generated rounds with an operator who has habits (R15) and types the printed advice (R19), on one
//! lab host with the package and the real aegis-server.
//!
//! A seed chooses plans, and what the operator does between them, during them and after
//! removing aegis-updates (R21). Even seeds use PM2, and
//! odd seeds systemd. After any harm, a control repeats the habits on a host that was never adopted.
//! The variables are those of the data rounds, but `PACKAGE` selects the build.

mod checker;
mod round;
mod script;

use super::harness::lab;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites habit-rounds"]
async fn random_rounds_do_no_harm() {
    lab::run_batch(
        "habit-rounds",
        "rounds::habits::isolated_round",
        script::describe,
    )
    .await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    lab::run_job(round::run);
}
