//! Development commands, run as `cargo xtask <command>`. This file dispatches to one module per
//! command.
//!
//! Most commands first call `setup`, which installs missing tools and builds RocksDB once per
//! machine, and then run cargo or a test binary with the right environment. This crate has no
//! native dependencies, so it compiles on a machine that cannot build the rest of the workspace
//! yet.
//!
//! `docs/internals/testing.md` describes the test suites and benchmarks that these commands run.

mod aegis_server;
mod bench;
mod crash_matrix;
mod demo;
mod dist;
mod executables;
mod lab;
mod lab_setup;
mod measure;
mod mutants;
mod real_aegis;
mod released;
mod seeded_bugs;
mod setup;
mod simulate;
mod suites;
mod test;

mod apt_locks;
mod cargo_metadata;
mod databases;
mod newer_systemd;
mod old_etcd;
mod openapi_typescript;
mod packages;
mod pm2;
mod promtool;
mod python;
mod selection;
mod shell;

use std::process::ExitCode;

use self::shell::{Failure, log};

const USAGE: &str = "\
usage: cargo xtask <command> [arguments]

Build:
  setup    Install the build dependencies, and build RocksDB once per machine
  demo     Roll out a release on three local daemons under traffic (see `demo --help`)
  dist     Build the Debian package and a tarball, with the systemd units and man pages

Test:
  test     Check formatting and lints, and run the tests that need no root and no extra software
  test --real
           Also install and test real databases, balancers and process managers. Needs root
  test --real-filterset
           Print the nextest filterset of the ignored tests that --real runs
  test --release [PART ...]
           Also run the lab, live upgrades and every other slow test. Needs root, and takes hours
  simulate [--data | --quorum | --primary | --settings | --fence | --members | --late | --restrictions] [--seeds N] [--from N] [--trace LINES] [--failures N]
           Run the simulation for a range of seeds
  suites [--seeds N] [--rounds N] [--cuts N] [--hours N] [--from N] [--release] [SUITE ...]
           Run the long suites and print a table of results. --release optimizes them
  seeded-bugs [NAME ...]
           Enable each seeded bug in turn, and report which suite catches it and how fast
  mutants [FILE ...]
           Run mutation tests on the pure layers
  crash-matrix
           Run every cell of the crash matrix on real daemons (JOBS=N at a time; default: 2)
  real-aegis [--keep]
           Roll the real aegis-server from 0.2.6 to 0.3.0 behind HAProxy
  lab setups [--systemd-257] | upgrade | balancers | ansible | systemd|pm2 [--aegis | --data]
           Adopt and roll databases under a process manager on three local hosts, under load,
           with killed daemons, a power cut and a bad release. `setups` tests wrappers, links and
           other host setups instead, `upgrade` an upgrade from the previous release's package,
           `balancers` the waiting examples for HAProxy and nginx, and `ansible` the Ansible role.
           Needs root

Compatibility:
  fixture COMMIT [--host]
           Build a released commit and record its stored data, or the files of a host that it has
           rolled, as a test fixture
  upgrade  Build the previous release, and upgrade running clusters of it to this build

Benchmarks:
  measure NAME
           Run one benchmark. Without a name, list them
  bench    Compare rolls, failover, writes, idle cost and growth with etcd and with
           scripted runbooks";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match dispatch(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            log(format!("FAILED: {failure}"));
            ExitCode::FAILURE
        }
    }
}

fn dispatch(arguments: &[String]) -> Result<(), Failure> {
    match arguments.split_first() {
        // The second name in an arm is an undocumented alias.
        Some((command, rest)) => match command.as_str() {
            "test" => test::execute(rest),
            "demo" => demo::execute(rest),
            "fixture" => released::fixture(rest),
            "upgrade" => released::upgrade(rest),
            "dist" => dist::execute(rest),
            "real-aegis" | "aegis" => real_aegis::execute(rest),
            "lab" | "hosts" => lab::execute(rest),
            "crash-matrix" | "matrix" => crash_matrix::execute(rest),
            "measure" => measure::execute(rest),
            "bench" => bench::execute(rest),
            "setup" => setup::execute(rest),
            "suites" | "nets" => suites::execute(rest),
            "seeded-bugs" | "canaries" => seeded_bugs::execute(rest),
            "mutants" => mutants::execute(rest),
            "simulate" => simulate::execute(rest),
            "help" | "--help" | "-h" => {
                println!("{USAGE}");
                Ok(())
            }
            other => Err(Failure(format!("unknown command {other:?}\n{USAGE}"))),
        },
        None => Err(Failure(format!("missing command\n{USAGE}"))),
    }
}
