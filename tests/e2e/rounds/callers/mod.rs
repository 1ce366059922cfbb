//! Generated rounds in which every caller must get the same safe result (R29, R30).
//!
//! A seed chooses two lab hosts with the package and the real aegis-server, their set-up, and who gives the
//! commands. No command accepts a loss, and the only options shorten the waits. The steps are in
//! `tests/lab/callers.sh`.
//!
//! The variables are those of the data rounds, but `PACKAGE` selects the build. The library is always this
//! build's, so its rounds fail with a package whose responses it cannot parse.

mod checker;
mod library;
mod marks;
mod round;
mod script;

use super::harness::batch::{self, Batch};
use super::harness::lab;

const BATCH: Batch = Batch {
    suite: "caller-rounds",
    test: "rounds::callers::isolated_round",
    describe: script::describe,
    timeout: batch::ROUND_TIMEOUT,
};

/// The library rolls a database with users under PM2, and a script's roll loses a row under systemd.
const CI_SEEDS: [u64; 2] = [7, 8];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn fixed_seeds_are_safe_by_default() {
    batch::run(BATCH, CI_SEEDS.to_vec()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites caller-rounds"]
async fn random_rounds_are_safe_by_default() {
    lab::run_batch(BATCH.suite, BATCH.test, BATCH.describe).await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    lab::run_job(round::run);
}
