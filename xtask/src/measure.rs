//! `cargo xtask measure`: runs one benchmark, or takes screenshots of the web page.
//!
//! Each benchmark is an ignored test, mostly in `tests/e2e/measure`. This module passes the
//! flags to it as environment variables.

use crate::shell::{Failure, run};
use crate::{lab, packages, selection, setup};

const BENCHMARKS: &str = "  failover [--frozen] [--count N]
  handoff [--count N]
  calm [--minutes N] [--busy THREADS]
  away [--count N]
  away-large [--count N]
  away-pm2 [--count N]
  away-secrets [--count N]
  away-audit-log [--count N] [--megabytes N]
  direct
  conversion
  idle [--seconds N]
  sharing [--megabytes N]
  rehearsal
  backup [--megabytes N]
  watchers
  everyday [--count N]
  history
  page
  crowd [--minutes N]
Benchmarks that run real daemons accept --program FILE to measure another build.
The `away` benchmarks also measure the builds in BASELINES=/PATH:/PATH, in the same rounds.";

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let usage = || {
        Failure(format!(
            "usage: cargo xtask measure <benchmark>\n{BENCHMARKS}"
        ))
    };
    let (benchmark, mut rest) = arguments.split_first().ok_or_else(usage)?;
    let rows = Vec::from_iter(selection::rows(&format!("measure {benchmark}")));
    if rows.is_empty() {
        return Err(usage());
    }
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
    if benchmark == "everyday" {
        packages::install_missing(&[("/usr/bin/time", "time")])?;
    }
    let build_env = setup::test_env()?;
    rows.iter()
        .try_for_each(|row| run(row.test_command(&build_env)?.envs(variables.clone())))
}
