//! Generated rounds in which a release fails after it has begun to serve (R23, R24, R31).
//!
//! A seed chooses a lab host with the package and the real aegis-server, a failure, and the state of
//! the plan in which it comes. The host is that of the host rounds, and the clients are those of the
//! data rounds. So are the variables, but `PACKAGE` selects the build.
//!
//! Signals and `ptrace` stand for the release's faults. Each node has its own binary and no login.
//! A round reads a row back only from the node that acknowledged it, and does not count a deleted
//! record that returns as a loss. The release crashes only after a full disk has been freed.

mod after_plan;
mod checker;
mod clients;
mod full_disk;
mod history;
mod lab;
mod operator;
mod release;
mod round;
mod script;
mod stop;

use super::harness::lab::{run_batch, run_job};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites late-rounds"]
async fn random_rounds_recover_from_late_failures() {
    run_batch("late-rounds", "rounds::late::isolated_round", |seed| {
        script::Script::new(seed).to_string()
    })
    .await;
}

#[test]
#[ignore = "a batch starts it once per round, in new namespaces"]
fn isolated_round() {
    run_job(round::run);
}
