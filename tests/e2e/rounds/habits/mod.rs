//! Generated rounds with an operator who has habits (R15), on one lab host with the package and the
//! real aegis-server.
//!
//! A seed chooses plans, and what the operator does between and during them. Even seeds use PM2, and
//! odd seeds systemd. The control repeats the habits on a host that was never adopted. The variables
//! are those of the data rounds, but `PACKAGE` selects the build.

mod checker;
pub mod machine;
mod round;
mod script;

use self::script::Script;
use super::harness::batch::{self, Batch, Job};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask suites habit-rounds"]
async fn random_rounds_do_no_harm() {
    let batch = Batch {
        suite: "habit-rounds",
        test: "rounds::habits::isolated_round",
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
