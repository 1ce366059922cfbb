//! Generated rounds on real etcd, which look for a stopped majority, lost keys, dead ends and a
//! quarantined good release.
//!
//! The variables are those of the data rounds, and `SEEDS` is an alias of `ROUNDS`.
//! `QUORUM_PROFILE=current` or `released` overrides the seed's choice of profile, unless the round
//! needs a login.

mod checker;
mod credentials;
mod faults;
mod members;
mod operator;
mod round;
mod script;

use aegis_updates_testbed::variables::env_number;

use self::script::Script;
use super::harness::batch::{self, Batch, Job};
use crate::profiles::{etcd, installed};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes about a minute per round"]
async fn random_rounds_do_no_harm() {
    // A missing database fails the batch once, instead of every round.
    for version in [etcd::OLD_MINOR, etcd::OLD, etcd::NEW] {
        installed::bin("etcd", version);
    }
    let batch = Batch {
        suite: "quorum-rounds",
        test: "rounds::quorum::isolated_round",
        timeout: batch::ROUND_TIMEOUT,
        describe: |seed| format!("{:?}", Script::new(seed)),
    };
    batch::run(
        batch,
        batch::seeds_from_environment(env_number("SEEDS").unwrap_or(40)),
    )
    .await;
}

#[tokio::test]
#[ignore = "a batch starts it once per round, in new namespaces"]
async fn isolated_round() {
    if let Some(job) = Job::from_environment() {
        job.save(&round::run(Script::new(job.seed), &job.directory).await);
    }
}
