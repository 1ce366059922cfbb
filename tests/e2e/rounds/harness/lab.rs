//! Runs rounds that each boot a lab host.

use std::fs;

use super::batch::{self, Batch, Job, Outcome};
use super::hosts::run_tool;

const DEFAULT_ROUNDS: u64 = 20;

/// Runs the seeds that the environment selects. `test` must call [`run_job`].
pub async fn run_batch(suite: &'static str, test: &'static str, describe: fn(u64) -> String) {
    let batch = Batch {
        suite,
        test,
        describe,
        timeout: batch::ROUND_TIMEOUT,
    };
    batch::run(batch, batch::seeds_from_environment(DEFAULT_ROUNDS)).await;
}

/// Runs the round of one seed, if a batch started this process.
pub fn run_job(round: fn(u64) -> Outcome) {
    if let Some(job) = Job::from_environment() {
        fs::create_dir_all("/run/netns").unwrap();
        run_tool("mount", &["-t", "tmpfs", "tmpfs", "/run/netns"]);
        job.save(&round(job.seed));
    }
}
