//! Generated hosts (R18). If a restart by hand ends with a serving node, a plan must too.
//!
//! A seed chooses the setup of one lab host with the package and the real aegis-server. The
//! variables are those of the data rounds, but `PACKAGE` selects the build.

mod checker;
mod round;
mod script;

use self::script::Script;
use super::harness::batch::{self, Batch, Job};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites host-rounds"]
async fn random_rounds_do_no_harm() {
    let batch = Batch {
        suite: "host-rounds",
        test: "rounds::hosts::isolated_round",
        timeout: batch::ROUND_TIMEOUT,
        describe: |seed| Script::new(seed).to_string(),
    };
    batch::run(batch, batch::seeds_from_environment(20)).await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    if let Some(job) = Job::from_environment() {
        job.save(&round::run(&Script::new(job.seed)));
    }
}
