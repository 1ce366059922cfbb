//! `cargo xtask simulate [--data | --quorum | --primary | --settings | --fence | --members | --late | --restrictions] [--seeds N] [--from N] [--trace LINES] [--failures N]`: runs the
//! deterministic cluster simulation for a range of random seeds. With `--data`, the databases hold
//! records and the releases may harm them. With `--quorum`, they have a quorum of their own.
//! With `--primary`, they are a primary and its replicas. With `--settings`, their settings are edited.
//! With `--fence`, the firewall rules get in the way of a restart.
//! With `--members`, hosts are removed in mid-roll and join again.
//! With `--late`, a release fails after it has begun to serve.
//! With `--restrictions`, it runs generated histories of releases, scopes, policies and restores instead.
//! A failing seed prints the command that reproduces it.

use std::process::Command;

use crate::selection;
use crate::shell::{Failure, cargo, run};

/// The simulation's package. It does not depend on RocksDB, so it needs no setup.
pub const PACKAGE: &str = "aegis-updates-simulation";

/// Cargo arguments that optimize the crates in which the simulation spends its time.
pub const OPTIMIZE: [&str; 5] = [
    "--config=profile.dev.package.aegis-updates-model.opt-level=1",
    "--config=profile.dev.package.aegis-updates-cluster.opt-level=1",
    "--config=profile.dev.package.aegis-updates-node.opt-level=1",
    "--config=profile.dev.package.aegis-updates-dry-run.opt-level=1",
    "--config=profile.dev.package.aegis-updates-testbed.opt-level=1",
];
/// The default number of seeds. No violation in 1,000 runs bounds the failure rate at about 0.3% per
/// seed.
const SEEDS: &str = "1000";

const KINDS: [&str; 8] = [
    "--data",
    "--quorum",
    "--primary",
    "--settings",
    "--fence",
    "--members",
    "--late",
    "--restrictions",
];

/// Each flag, with the environment variable that passes it to the test binary.
const FLAGS: [(&str, &str); 4] = [
    ("--seeds", "SEEDS"),
    ("--from", "FROM"),
    ("--trace", "TRACE"),
    ("--failures", "FAILURES"),
];

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let is_kind = |it: &String| KINDS.contains(&it.as_str());
    let (kinds, others): (Vec<_>, Vec<_>) = arguments.iter().cloned().partition(is_kind);
    let suite = match kinds.as_slice() {
        [] => "simulation".to_owned(),
        [kind] if kind == "--members" => "member-simulation".to_owned(),
        [kind] => format!("{}-simulation", kind.trim_start_matches('-')),
        _ => return Err(Failure(format!("use only one of {}", KINDS.join(", ")))),
    };
    let vars = parse_flags(&others)?;
    run(optimized_tests(cargo())
        .args(selection::row(&format!("suites {suite}"))?.filter())
        .arg("--nocapture")
        .envs(vars))
}

/// Returns the command that runs the simulation's tests, optimized and with assertions. Further
/// arguments go to the test binary.
fn optimized_tests(mut cargo: Command) -> Command {
    cargo
        .args(["test", "--package", PACKAGE])
        .args(OPTIMIZE)
        .arg("--")
        .env("SEEDS_USUAL", SEEDS);
    cargo
}

fn parse_flags(arguments: &[String]) -> Result<Vec<(&'static str, String)>, Failure> {
    let mut vars = Vec::new();
    let mut rest = arguments.iter();
    while let Some(flag) = rest.next() {
        let Some((_, variable)) = FLAGS.iter().find(|(known, _)| known == flag) else {
            return Err(Failure(format!("unknown flag {flag:?} for simulate")));
        };
        let number = rest.next().filter(|value| value.parse::<u64>().is_ok());
        let number = number.ok_or_else(|| Failure(format!("{flag} requires a number")))?;
        vars.push((*variable, number.clone()));
    }
    Ok(vars)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::capture_stdout;

    #[test]
    fn simulation_does_not_depend_on_rocksdb() {
        let tree = |package: &str| {
            capture_stdout(cargo().args(["tree", "--frozen", "--package", package])).unwrap()
        };
        assert!(tree("aegis-updates-raft").contains("librocksdb-sys"));
        let simulation = tree(PACKAGE);
        assert!(!simulation.contains("librocksdb-sys"), "{simulation}");
    }

    #[test]
    fn flags_become_variables() {
        let vars = |text: &str| {
            parse_flags(
                &text
                    .split_whitespace()
                    .map(str::to_owned)
                    .collect::<Vec<_>>(),
            )
        };
        let expected = vec![("SEEDS", "1".to_owned()), ("FROM", "7".to_owned())];
        assert_eq!(vars("--seeds 1 --from 7").ok(), Some(expected));
        assert!(
            vars("--seeds").is_err() && vars("--seeds x").is_err() && vars("--seed 1").is_err()
        );
    }
}
