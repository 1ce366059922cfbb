//! The project's own commands, `cargo xtask <verb>`: one file per verb, dispatched here. Compiles
//! nothing native, so that it can prepare a machine on which nothing else builds yet.

mod aegis;
mod bench;
mod canaries;
mod demo;
mod dist;
mod executables;
mod hosts;
mod matrix;
mod measure;
mod mutants;
mod nets;
mod released;
mod setup;
mod simulate;
mod test;

mod counts;
mod packages;
mod pm2;
mod python;
mod rocksdb;
mod source;
mod step;

use std::process::ExitCode;

use step::{Failure, say};

const USAGE: &str = "\
usage: cargo xtask <verb> [arguments]
  test    set up, then format, lints and every test of the workspace, counted per net
  simulate [--seeds N] [--from N] [--trace LINES]: the simulation, seed by seed
  nets [--seeds N] [--rounds N] [--cuts N] [--hours N] [--from N] [--release] [NET …]: the nets as long as one
          likes, and their table; --release compiles them optimised, for a long run
  canaries [NAME …]: plant each bug of the list, and see which net catches it and how fast
  mutants [FILE …]: change the pure floors one place at a time, and see whether a test notices
  demo    set up, build, and roll three daemons of this machine under traffic; `--help` follows
  dist    set up, compile for hosts, and make a Debian package with unit and examples
  matrix  set up, then every cell of the crash matrix on real daemons (most of an hour)
  measure failover | handoff | calm | away | idle | sharing | rehearsal | watchers | page | crowd: one benchmark
  bench   rolls, leadership, writes, downloads, idling and growth beside etcd, curl and their bars, from one run
  aegis [--rounds N [--from N]]: set up, then the real aegis-server 0.2.6 and 0.3.0 behind HAProxy (builds both
          once); with rounds, 0.2.6 → 0.3.0 → back so often, the leader's daemon killed in every second one
  hosts systemd | pm2 [--aegis | --data]: databases that one of them keeps are adopted on three hosts under load, and rolled
          while daemons are killed, power is cut and a release is bad; as root
  fixture COMMIT: build a released commit and record its stored data as a test fixture
  upgrade build the released commits, and upgrade running clusters of them to this build
  setup   install what the build needs, build RocksDB once, print the variables that use it";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match dispatched(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            say(format!("FAILED: {failure}"));
            ExitCode::FAILURE
        }
    }
}

fn dispatched(arguments: &[String]) -> Result<(), Failure> {
    match arguments.split_first() {
        Some((verb, rest)) => match verb.as_str() {
            "test" => test::verb(rest),
            "demo" => demo::verb(rest),
            "fixture" => released::fixture(rest),
            "upgrade" => released::upgrade(rest),
            "dist" => dist::verb(rest),
            "aegis" => aegis::verb(rest),
            "hosts" => hosts::verb(rest),
            "matrix" => matrix::verb(rest),
            "measure" => measure::verb(rest),
            "bench" => bench::verb(rest),
            "setup" => setup::verb(rest),
            "nets" => nets::verb(rest),
            "canaries" => canaries::verb(rest),
            "mutants" => mutants::verb(rest),
            "simulate" => simulate::verb(rest),
            "help" | "--help" | "-h" => {
                println!("{USAGE}");
                Ok(())
            }
            other => Err(Failure(format!("no verb {other:?}\n{USAGE}"))),
        },
        None => Err(Failure(format!("no verb given\n{USAGE}"))),
    }
}
