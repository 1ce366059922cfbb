//! Tests that python-tuf and this implementation can read each other's release repositories. `cargo
//! xtask setup` installs python-tuf.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aegis_updates_core::releases::platform;
use aegis_updates_host::trust::make::Workshop;

use super::threats::{NOW, World, binary};

/// Runs a subcommand of `other_tuf.py` and returns its output. Returns `None` if python-tuf is not
/// installed.
pub fn python(arguments: &[PathBuf], verb: &str) -> Option<String> {
    let python = std::env::var_os("TESTED_PYTHON").map(PathBuf::from);
    let Some(python) = python.filter(|python| python.exists()) else {
        println!(
            "skipped: needs python-tuf, which `cargo xtask setup` installs where there is Python"
        );
        return None;
    };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/host/other_tuf.py");
    let ran = Command::new(python)
        .arg("-B")
        .arg(script)
        .arg(verb)
        .args(arguments)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success(), "{said}");
    Some(String::from_utf8(ran.stdout).unwrap())
}

#[tokio::test]
async fn a_repository_of_another_implementation_is_read() {
    let world = World::new().await;
    let file = world.path("program");
    fs::write(&file, "1.0.0").unwrap();
    fs::remove_dir_all(world.path("repository")).unwrap();
    if python(&[world.path("repository"), file], "make").is_none() {
        return;
    }
    let read = world
        .read_at(&world.pinned("repository"), NOW)
        .await
        .unwrap();
    let [listed] = &read.releases[..] else {
        panic!("{:?}", read.releases);
    };
    // The listed URL points to the release's file.
    let at = listed.url.strip_prefix("file://").unwrap();
    assert_eq!(fs::read_to_string(at).unwrap(), "1.0.0");
    assert_eq!(world.admits(&binary("1.0.0")).await, Ok(()));
}

#[tokio::test]
async fn another_implementation_reads_ours() {
    let world = World::new().await;
    let (directory, name) = (
        world.path("repository"),
        format!("aegis-server-1.0.0-{}", platform()),
    );
    let root = Workshop::new(directory.clone()).root().unwrap();
    let got = python(&[directory, root, name.into()], "read");
    if let Some(got) = got {
        assert_eq!(got, "1.0.0");
    }
}
