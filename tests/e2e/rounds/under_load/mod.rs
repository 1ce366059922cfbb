//! The good rolls under heavy key-value load, behind an HAProxy that never retries.
//!
//! A round takes one cluster to the new version and back `TRIPS` times, and kills the leader's daemon
//! in every second trip. It then reads back a sample of all acknowledged writes again, and measures
//! how many writes the database loses if it is stopped without a drain.
//!
//! `TRIPS` defaults to 4, so five rounds kill the leader at every update step.
//! The other variables are those of the data rounds. `KEEP=1` keeps the files of a passed round.

mod baseline_loss;
mod leg;
mod script;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::error::Error;
use aegis_updates_testbed::load::Acknowledged;
use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::releases::Release;
use aegis_updates_testbed::scenario_run::PlanAction;
use aegis_updates_testbed::scenarios::plan_body;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::variables::env_number;
use serde_json::json;

use self::leg::{Leg, run_leg};
use self::script::{ReturnMethod, Script};
use super::harness::batch::{self, Batch, Outcome};
use crate::real_aegis::under_load::{TIMINGS, keeps_files, prune};
use crate::real_aegis::{NEW, OLD, prebuilt_server};

const PRINTED_VIOLATIONS_MAX: usize = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes per round: cargo xtask suites good-rolls-under-load"]
async fn good_rolls_survive_leader_kills() {
    let batch = Batch {
        suite: "good-rolls-under-load",
        test: "rounds::under_load::isolated_round",
        describe: |seed| Vec::from_iter(trips(seed).iter().map(Script::to_string)).join("; "),
        timeout: batch::ROUND_TIMEOUT * trip_count() as u32,
    };
    let seeds = batch::seeds_from_environment(1);
    assert!(!seeds.is_empty() && trip_count() > 0, "nothing to run");
    batch::run(batch, seeds).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a batch starts it once per round, in new namespaces"]
async fn isolated_round() {
    let Some(job) = batch::Job::from_environment() else {
        return;
    };
    println!("{TIMINGS}");
    let [old, new] = [OLD, NEW].map(prebuilt_server);
    let cluster = stage::cluster_of(stage::tools(TIMINGS), &old).await;
    let mut round = Round {
        cluster,
        outcome: Outcome::default(),
    };
    if let Err(error) = round.run(job.seed, &old, &new).await {
        round
            .outcome
            .harms
            .insert("RoundFailed".to_owned(), error.to_string());
    }
    if keeps_files() || !round.outcome.harms.is_empty() {
        println!("files kept in {}", round.cluster.keep_directory().display());
    }
    job.save(&round.outcome);
}

fn trip_count() -> usize {
    env_number("TRIPS").unwrap_or(4) as usize
}

fn trips(seed: u64) -> Vec<Script> {
    let first = seed as usize * trip_count();
    (first..first + trip_count())
        .map(Script::for_trip)
        .collect()
}

struct Round {
    cluster: Cluster,
    outcome: Outcome,
}

impl Round {
    async fn run(&mut self, seed: u64, old: &Release, new: &Release) -> Result<(), Error> {
        let mut sample = Vec::new();
        for script in trips(seed) {
            let writes = self.roll_and_return(script, old, new).await?;
            sample.extend(prune::keep_sample(writes, &self.cluster.databases()).await?);
        }
        let reread = read_back(&sample, &self.cluster.databases()).await;
        require_none("writes lost after the last trip", &reread.lost)?;
        baseline_loss::measure(&self.cluster).await
    }

    /// Returns the acknowledged writes of both legs.
    async fn roll_and_return(
        &mut self,
        script: Script,
        old: &Release,
        new: &Release,
    ) -> Result<Vec<Acknowledged>, Error> {
        let forward = Leg {
            name: format!("trip-{}-forward", script.number),
            action: prepare_roll(&self.cluster, new).await?,
            to: new,
            kill: script.kill.filter(|kill| !kill.on_return_leg),
        };
        let (plan, mut writes) = self.run_and_check(forward).await?;
        let back = Leg {
            name: format!("trip-{}-back", script.number),
            action: match script.return_method {
                ReturnMethod::Rollback => PlanAction::Rollback(plan),
                ReturnMethod::NewPlan => prepare_roll(&self.cluster, old).await?,
            },
            to: old,
            kill: script.kill.filter(|kill| kill.on_return_leg),
        };
        let (_, return_writes) = self.run_and_check(back).await?;
        self.outcome
            .covered
            .push(format!("{:?}", script.return_method));
        // The old release must be able to read what was written under the new one or migrated by it.
        let reread = read_back(&writes, &self.cluster.databases()).await;
        require_none("writes lost on the old version", &reread.lost)?;
        writes.extend(return_writes);
        Ok(writes)
    }

    /// Returns the leg's plan and its acknowledged writes.
    async fn run_and_check(&mut self, leg: Leg<'_>) -> Result<(PlanId, Vec<Acknowledged>), Error> {
        let (name, kill) = (leg.name.clone(), leg.kill);
        let mut leg = run_leg(&mut self.cluster, leg).await?;
        let load = leg.result.load;
        let (requests, writes) = (load.sent.len(), load.acknowledged.len());
        println!("{name}: {requests} requests, {writes} writes");
        if let Some(leader) = leg.killed {
            println!("{name}: leader {leader} was killed");
            self.outcome.faults.push("KilledLeader".to_owned());
        } else if let Some(kill) = kill {
            leg.violations
                .push(format!("the planned kill {kill} did not happen"));
        }
        require_none(&format!("violations in {name}"), &leg.violations)?;
        Ok((leg.plan, load.acknowledged))
    }
}

fn require_none(what: &str, violations: &[String]) -> Result<(), Error> {
    if violations.is_empty() {
        return Ok(());
    }
    let count = violations.len();
    let examples = violations[..count.min(PRINTED_VIOLATIONS_MAX)].join("\n");
    Err(Error(format!("{count} {what}:\n{examples}")))
}

/// Publishes the release `to`, and returns the request for a plan that installs it. The plan allows
/// a downgrade.
async fn prepare_roll(cluster: &Cluster, to: &Release) -> Result<PlanAction, Error> {
    let (served, url) = cluster.publish_existing(to).await?;
    let mut plan = plan_body(cluster, &served, &url, OnNodeFailure::default());
    plan["strategy"]["allow_downgrade"] = json!(true);
    plan["accept_loss"] = json!(["moved-writes"]);
    Ok(PlanAction::Roll(plan))
}
