//! `cargo xtask mutants [FILE …]`: changes the pure floors one place at a time, in a copy of the sources, and sees whether
//! their tests or a share of the simulation's seeds notice. What is left out and why stands in `.cargo/mutants.toml`.
//! Outside continuous integration: each change is compiled.

use crate::setup::{self, FEATURES};
use crate::step::{Failure, at, cargo, run, succeeds};

/// Where rules live; the other rooms are words, which the tests of the faces read.
const DEFAULT: [&str; 4] = [
    "crates/core/src/base/**",
    "crates/core/src/state_machine/**",
    "crates/core/src/decision/**",
    "crates/core/src/host_machine/**",
];
const SEEDS: &str = "60";
/// Of the simulation: they take longer than all other tests together, and notice what seeds do.
const SLOW: [&str; 2] = ["explorer", "the_same_seed"];

pub fn verb(files: &[String]) -> Result<(), Failure> {
    if !succeeds(cargo().args(["mutants", "--version"])) {
        return Err(Failure(
            "cargo-mutants is missing: cargo install cargo-mutants --locked".to_owned(),
        ));
    }
    let ready = setup::ready()?;
    let place = ready.target_directory().join("mutants");
    let mut command = ready.cargo();
    command.args(["mutants", "--package", "aegis-updates"]);
    command.args(FEATURES).arg("--output").arg(&place);
    let default = DEFAULT.map(str::to_owned);
    for file in if files.is_empty() { &default } else { files } {
        command.args(["--file", file]);
    }
    std::fs::create_dir_all(&place).map_err(at(place.display()))?;
    run(command
        .args(["--cargo-arg=--lib", "--cargo-arg=--test=simulation"])
        .args(["--", "--"])
        .args(SLOW.map(|test| ["--skip", test]).concat())
        .env("SEEDS", SEEDS)
        .env("FAILURES", "1")
        // Kept from run to run, and apart: no changed program may lie where the tests look for the real one.
        .env("CARGO_TARGET_DIR", place.join("build")))
}
