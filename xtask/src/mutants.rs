//! `cargo xtask mutants [FILE …]`: runs `cargo-mutants` on the pure layers, the code that does no
//! I/O.
//!
//! The unit tests or a short simulation run must catch each mutant. `.cargo/mutants.toml` lists the
//! exclusions with reasons. CI does not run this, because every mutant needs a compilation.

use crate::cargo_metadata::Metadata;
use crate::setup::OPTIMIZE_DEPENDENCIES;
use crate::shell::{Failure, cargo, error_at, run, succeeds};
use crate::simulate;

const PACKAGES: [&str; 4] = [
    "aegis-updates-model",
    "aegis-updates-cluster",
    "aegis-updates-node",
    "aegis-updates-dry-run",
];
/// The modules that contain the rules. The other pure modules mostly define types and messages,
/// which the API and CLI tests cover.
const DEFAULT_FILES: [&str; 5] = [
    "crates/cluster/src/advice/**",
    "crates/model/src/base/**",
    "crates/cluster/src/state_machine/**",
    "crates/cluster/src/decision/**",
    "crates/node/src/host_machine/**",
];
/// How many simulation seeds run for each mutant.
const SEEDS: &str = "60";
/// Simulation tests to skip. They take longer than all other tests together, and catch the same
/// mutants as the seeds.
const SLOW_TESTS: [&str; 2] = ["explorer", "same_seed"];

pub fn execute(files: &[String]) -> Result<(), Failure> {
    if !succeeds(cargo().args(["mutants", "--version"])) {
        return Err(Failure(
            "cargo-mutants is missing: cargo install cargo-mutants --locked".to_owned(),
        ));
    }
    let metadata = Metadata::load()?;
    let directory = metadata.directory("target_directory")?.join("mutants");
    let mut command = cargo();
    command
        .current_dir(metadata.directory("workspace_root")?)
        .arg("mutants")
        .args(PACKAGES.map(|name| format!("--package={name}")))
        .arg("--test-package")
        .arg(format!("{},{}", PACKAGES.join(","), simulate::PACKAGE))
        .arg("--output")
        .arg(&directory);
    let default = DEFAULT_FILES.map(str::to_owned);
    for file in if files.is_empty() { &default } else { files } {
        command.args(["--file", file]);
    }
    std::fs::create_dir_all(&directory).map_err(error_at(directory.display()))?;
    run(command
        .args(["--cargo-arg=--lib", "--cargo-arg=--test=simulation"])
        // The first `--` passes the rest to `cargo test`, and the second to the test binary.
        .args(["--", "--"])
        .args(SLOW_TESTS.map(|test| ["--skip", test]).concat())
        .envs(OPTIMIZE_DEPENDENCIES)
        .env("SEEDS", SEEDS)
        .env("FAILURES", "1")
        // A separate, persistent target directory, so that other tests never pick up a mutated
        // binary.
        .env("CARGO_TARGET_DIR", directory.join("build")))
}
