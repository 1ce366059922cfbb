//! Generated hosts (R18). If a restart by hand ends with a serving node, a plan must too.
//!
//! A seed chooses the setup of one lab host with the package and the real aegis-server. The
//! variables are those of the data rounds, but `PACKAGE` selects the build.

mod checker;
pub mod round;
pub mod script;

use super::harness::batch::{self, Batch};
use super::harness::lab;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites host-rounds"]
async fn random_rounds_do_no_harm() {
    lab::run_batch(
        "host-rounds",
        "rounds::hosts::isolated_round",
        script::describe,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites service-files"]
async fn shipped_service_files_do_no_harm() {
    let mut seeds = batch::seeds_from_environment_or(script::SERVICE_SEEDS);
    seeds.retain(|seed| script::SERVICE_SEEDS.contains(seed));
    assert!(!seeds.is_empty(), "no selected seed has a service file");
    let rounds = Batch {
        suite: "service-files",
        test: "rounds::hosts::isolated_round",
        describe: script::describe,
        timeout: batch::ROUND_TIMEOUT,
    };
    batch::run(rounds, seeds).await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    lab::run_job(round::run);
}
