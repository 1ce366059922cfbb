//! `cargo xtask demo`: builds the daemon, the reference node and the testbed, then becomes the testbed's demo.
//! Holds nothing of what the demo shows.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::setup::{self, FEATURES};
use crate::step::{Failure, run, say, shown};

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    let ready = setup::ready()?;
    // Who has built the tests has all of it already.
    let (profile, directory) = match ready
        .target_directory()
        .join("debug/aegis-updates")
        .exists()
    {
        true => ("dev", "debug"),
        false => ("demo", "demo"),
    };
    run(ready
        .cargo()
        .args(["build", "--workspace", "--profile", profile])
        .args(["--bin", "aegis-updates", "--bin", "aegis-updates-demo"])
        .args(["--example", "reference-node"])
        .args(FEATURES))?;
    let built = ready.target_directory().join(directory);
    let mut demo = Command::new(built.join("aegis-updates-demo"));
    demo.arg("--updater")
        .arg(built.join("aegis-updates"))
        .arg("--reference-node")
        .arg(built.join("examples").join("reference-node"))
        .args(arguments);
    say(shown(&demo));
    // Replacing this process gives the demo the terminal, its signals, and its own exit status.
    let error = demo.exec();
    Err(Failure(format!("cannot start {}: {error}", shown(&demo))))
}
