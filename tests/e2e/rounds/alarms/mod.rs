//! Generated rounds of rolls, reboots, crashes and power cuts, on lab hosts with the package and the real
//! aegis-server. An alarm needs a loss or a gap in our protection, and a loss needs an alarm (R22, R26).
//!
//! The steps are in `tests/lab/alarms.sh`. The variables are those of the data rounds, but `PACKAGE`
//! selects the build.

pub mod checker;
pub mod cluster;
mod round;
mod script;

use super::harness::batch::Outcome;
use super::harness::lab;

/// Of eight consecutive seeds, one for each manager has a single host.
fn has_one_host(seed: u64) -> bool {
    seed % 8 < 2
}

fn describe(seed: u64) -> String {
    if has_one_host(seed) {
        script::describe(seed)
    } else {
        cluster::script::describe(seed)
    }
}

fn run(seed: u64) -> Outcome {
    if has_one_host(seed) {
        round::run(seed)
    } else {
        cluster::round::run(seed)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites alarm-rounds"]
async fn random_rounds_raise_only_true_alarms() {
    lab::run_batch("alarm-rounds", "rounds::alarms::isolated_round", describe).await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    lab::run_job(run);
}
