//! `cargo xtask measure`: runs one benchmark, or takes screenshots of the web page.
//!
//! Each benchmark is an ignored test, mostly in `tests/e2e/measure`. This module selects the
//! test and passes the flags to it as environment variables.

use crate::executables::ignored_tests;
use crate::shell::{Failure, run};
use crate::{lab, packages, real_aegis, setup};

const BENCHMARKS: &str = "  failover [--frozen] [--count N]
  handoff [--count N]
  calm [--minutes N] [--busy THREADS]
  away [--count N]
  away-large [--count N]
  away-pm2 [--count N]
  direct
  conversion
  idle [--seconds N]
  sharing [--megabytes N]
  rehearsal
  watchers
  history
  page
  crowd [--minutes N]
Benchmarks that run real daemons accept --program FILE to measure another build.";

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let usage = || {
        Failure(format!(
            "usage: cargo xtask measure <benchmark>\n{BENCHMARKS}"
        ))
    };
    let (benchmark, mut rest) = arguments.split_first().ok_or_else(usage)?;
    // The tests of each benchmark, as (test binary, test name).
    let tests: &[(&str, &str)] = match benchmark.as_str() {
        // Time until an update continues after the leader is killed.
        "failover" => &[("e2e", "measure::failover::failover")],
        // Duration of a planned leadership transfer.
        "handoff" => &[("e2e", "measure::leadership::handoff")],
        // Time that a node is out of the load balancer's rotation.
        "away" => &[("e2e", "real_aegis::rotation_time::small")],
        // The same with 300 MB of data.
        "away-large" => &[("e2e", "real_aegis::rotation_time::large")],
        // The same with little data, under PM2.
        "away-pm2" => &[("e2e", "real_aegis::rotation_time::small_under_pm2")],
        // Failed requests and the longest wait without a load balancer.
        "direct" => &[("e2e", "real_aegis::rotation_time::direct::clients")],
        // Time and memory of a rollback that converts documents.
        "conversion" => &[
            (
                "e2e",
                "real_aegis::rotation_time::conversion::documents_10000",
            ),
            (
                "e2e",
                "real_aegis::rotation_time::conversion::documents_100000",
            ),
        ],
        // Unrequested elections under load.
        "calm" => &[("e2e", "measure::leadership::calm")],
        "idle" => &[("e2e", "measure::idle::idle")],
        // Time for three hosts to download a large release.
        "sharing" => &[("e2e", "measure::sharing::sharing")],
        // Cost of a trial run of a release on a copy of the data.
        "rehearsal" => &[("e2e", "real_aegis::rehearsal_cost::measure")],
        // Effect on write throughput of clients that watch a plan.
        "watchers" => &[("api", "watchers::watchers")],
        // Status latency and restart time after many plans.
        "history" => &[("api", "growth::history")],
        "page" => &[("e2e", "measure::page::page"), ("api", "screenshots::page")],
        "crowd" => &[("api", "growth::an_hour_with_a_thousand_nodes")],
        _ => return Err(usage()),
    };
    // Translate the flags into environment variables.
    let mut variables = Vec::new();
    while let Some((flag, others)) = rest.split_first() {
        rest = others;
        let variable = match flag.as_str() {
            "--frozen" => {
                variables.push(("FROZEN", "1".to_owned()));
                continue;
            }
            "--count" => "N",
            "--minutes" => "MINUTES",
            "--megabytes" => "MEGABYTES",
            "--busy" => "BUSY",
            "--seconds" => "SECONDS",
            "--program" => "UPDATER",
            _ => return Err(usage()),
        };
        let (value, others) = rest.split_first().ok_or_else(usage)?;
        let value = match variable {
            // Tests run in their package's directory, so the path must be absolute.
            "UPDATER" => std::path::absolute(value)
                .map_err(|error| error.to_string())?
                .display()
                .to_string(),
            _ => value.clone(),
        };
        variables.push((variable, value));
        rest = others;
    }
    if benchmark == "direct" {
        packages::install_missing(&[lab::PYTHON_REQUESTS])?;
    }
    let build_env = setup::test_env()?;
    if tests
        .iter()
        .any(|(_, test)| test.starts_with("real_aegis::"))
    {
        variables.push((
            real_aegis::ENV_VAR,
            real_aegis::ensure_servers(&build_env)?
                .display()
                .to_string(),
        ));
    }
    tests.iter().try_for_each(|(binary, test)| {
        run(ignored_tests(&build_env, binary)?
            .envs(variables.clone())
            .args(["--exact", test]))
    })
}
