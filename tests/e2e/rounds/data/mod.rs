//! Generated rounds that look for data loss and failed requests on the real aegis-server.
//!
//! A seed chooses a [`Script`]: a cluster, a workload, a release, faults, and what an operator does
//! about them. The round uses only the updater's CLI, its readiness probe and the database's API.
//! Clients record every acknowledged write and keep reading their records back. Afterwards,
//! `checker` compares what they saw with what the operator accepted and what `status` reported.
//!
//! A seed fixes the choices but not the timing, so a failure may need several runs to repeat.
//!
//! `ROUNDS=n FROM=seed` or `ONLY=seed,seed` select a batch, `JOBS` the rounds that run at once, and
//! `UPDATER` the binary. `VERBOSE=1` also prints the commands of the rounds that pass, and
//! `DESCRIBE=1` prints each seed's choices instead of running it.
//!
//! The rounds write shield settings, streams, transit keys, keys with a TTL and ageing points, but
//! do not read them back. A release's later crash is a `SIGTERM` while that node's clients are
//! paused, so it does not test their writes in flight. The rounds poll `/ready`, so their hosts
//! skip no waits. Transactions only insert, because after a restart, an update in a transaction
//! misses rows that earlier transactions inserted.

mod audit;
mod checker;
mod cli;
pub mod client;
pub mod dataset;
mod disk;
mod faults;
mod history;
mod lab;
pub mod ledger;
mod nginx;
mod operator;
mod population;
pub mod processes;
mod refusals;
pub mod releases;
pub mod requests;
mod round;
mod routes;
mod script;
mod transport;
pub mod workload;

use aegis_updates_testbed::support::prerequisites::require_firewall;

pub use self::cli::mentioned_models;
pub use self::script::pick;
use self::script::{Mode, Script};
use super::harness::batch::{self, Batch, seeds_from_environment};
use crate::real_aegis::{NEW, OLD, prebuilt_server};

const RANDOM: Batch = Batch {
    suite: "data-rounds",
    test: "rounds::data::isolated_round",
    timeout: batch::ROUND_TIMEOUT,
    describe: |seed| Script::new(Mode::Random, seed).to_string(),
};
const GOOD: Batch = Batch {
    suite: "good-rolls",
    describe: |seed| Script::new(Mode::Good, seed).to_string(),
    ..RANDOM
};

/// Three replicating nodes behind firewalls, a rollback on a full disk under slow requests, and a
/// release that damages a live node without credentials.
const CI_SEEDS: [u64; 3] = [0, 1, 28];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, nft, HAProxy, nginx and aegis-server: cargo xtask test --real"]
async fn fixed_seeds_do_no_harm() {
    run(RANDOM, CI_SEEDS.to_vec()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes about a minute per round"]
async fn random_rounds_do_no_harm() {
    run(RANDOM, seeds_from_environment(60)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes about half a minute per round"]
async fn good_rolls_raise_no_false_alarm() {
    run(GOOD, seeds_from_environment(20)).await;
}

#[tokio::test]
#[ignore = "a batch starts it once per round, in new namespaces"]
async fn isolated_round() {
    if let Some(job) = batch::Job::from_environment() {
        let mode = if job.suite == GOOD.suite {
            Mode::Good
        } else {
            Mode::Random
        };
        let script = Script::new(mode, job.seed);
        job.save(&round::run(script, &job.directory).await);
    }
}

async fn run(batch: Batch, seeds: Vec<u64>) {
    // Report a missing prerequisite once, instead of in every round.
    require_firewall();
    for version in [OLD, NEW] {
        prebuilt_server(version);
    }
    batch::run(batch, seeds).await;
}
