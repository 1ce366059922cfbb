//! `cargo xtask lab systemd|pm2 [--aegis|--data]`: adopts and rolls databases that run under a
//! process manager.
//!
//! The lab is three hosts on this machine, each with its own systemd. This module builds the Debian
//! package and the releases. The scenario is in `tests/lab/kept.sh`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::aegis::{self, NEW, OLD, server};
use crate::dist;
use crate::setup::{self, FEATURES, Ready};
use crate::step::{Failure, at, run};

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let (manager, real) = match words.as_slice() {
        [manager @ ("systemd" | "pm2")] => (*manager, false),
        [manager @ ("systemd" | "pm2"), "--aegis"] => (*manager, true),
        [manager @ ("systemd" | "pm2"), "--data"] => return data_checks(manager),
        _ => {
            return Err(Failure(
                "usage: cargo xtask lab systemd|pm2 [--aegis | --data]".to_owned(),
            ));
        }
    };
    let ready = setup::ready()?;
    let package = dist::package(&ready, "release")?;
    let releases = if real {
        vec![(OLD, server(&ready, OLD)?), (NEW, server(&ready, NEW)?)]
    } else {
        minted(&ready)?
    };
    let mut play = Command::new("bash");
    ready.tell(&mut play);
    play.arg(ready.workspace().join("tests/lab/kept.sh"))
        .arg(manager)
        .arg(package);
    for (version, path) in releases {
        play.arg(format!("{version}={}", path.display()));
    }
    run(&mut play)
}

/// Rolls the real aegis-server and rolls it back, with writes to every data model.
fn data_checks(manager: &str) -> Result<(), Failure> {
    let ready = setup::ready()?;
    run(ready
        .cargo()
        .env("MANAGER", manager)
        .env("PACKAGE", dist::package(&ready, "release")?)
        .env(aegis::VARIABLE, aegis::servers(&ready)?)
        .args(["test", "--workspace", "--test", "daemons"])
        .args(FEATURES)
        .args(["--", "--ignored", "--nocapture", "real_aegis::packaged"]))
}

/// Creates three releases of the reference node, the test database. The last never becomes healthy.
fn minted(ready: &Ready) -> Result<Vec<(&'static str, PathBuf)>, Failure> {
    run(ready
        .cargo()
        .args(["build", "--workspace", "--examples"])
        .args(FEATURES))?;
    let node = ready
        .target_directory()
        .join("debug/examples/reference-node");
    let out = ready.target_directory().join("hosts");
    fs::create_dir_all(&out).map_err(at(out.display()))?;
    let releases = [
        ("1.0.0", "none"),
        ("1.1.0", "none"),
        ("1.2.0", "never-healthy"),
    ];
    let each = releases.map(|(version, fault)| {
        let path = out.join(version);
        mint(&node, version, fault, &path).map(|()| (version, path))
    });
    each.into_iter().collect()
}

fn mint(node: &Path, version: &str, fault: &str, out: &Path) -> Result<(), Failure> {
    let mut mint = Command::new(node);
    mint.args(["mint", "--version", version, "--fault", fault, "--out"]);
    run(mint.arg(out))
}
