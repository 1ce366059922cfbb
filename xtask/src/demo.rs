//! `cargo xtask demo`: builds the daemon, the reference node and the demo binary, then runs the
//! demo. The demo itself is in `tests/testbed`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::packages;
use crate::setup;
use crate::shell::{Failure, format_command, log, run};

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    // The daemons use these for the data checks.
    let tools = [("ip", "iproute2"), ("nft", "nftables")];
    packages::install_missing(&tools)?;
    if let Err(missing) = packages::require(&tools) {
        log(format!("warning: {missing}"));
    }
    let build_env = setup::build_env()?;
    run(build_env
        .test_cargo()
        .args(["build", "--workspace"])
        .args(["--bin", "aegis-updates", "--bin", "aegis-updates-demo"])
        .args(["--example", "reference-node"]))?;
    let build_dir = build_env.target_directory().join("debug");
    let mut demo = Command::new(build_dir.join("aegis-updates-demo"));
    demo.arg("--updater")
        .arg(build_dir.join("aegis-updates"))
        .arg("--reference-node")
        .arg(build_dir.join("examples").join("reference-node"))
        .args(arguments);
    // With `exec`, the demo gets the terminal and its signals, and sets the exit status.
    let error = demo.exec();
    Err(Failure(format!(
        "cannot start {}: {error}",
        format_command(&demo)
    )))
}
