//! Tests that python-tuf, the reference implementation of The Update Framework (TUF), and this
//! implementation can read each other's release repositories.
//!
//! `cargo xtask test --real` installs python-tuf. The environment variable `TESTED_PYTHON` holds the path
//! of its interpreter.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use aegis_updates_host_release::LocalRepository;
use aegis_updates_model::releases::platform;

use super::threats::{NOW, RepositoryFixture, binary};

/// Runs a subcommand of `other_tuf.py` and returns its output.
pub fn run_python_tuf(arguments: &[PathBuf], subcommand: &str) -> String {
    let python = std::env::var_os("TESTED_PYTHON").map(PathBuf::from);
    let python = python
        .filter(|python| python.exists())
        .expect("this test needs python-tuf, which `cargo xtask test --real` installs");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/host/other_tuf.py");
    let output = Command::new(python)
        .arg("-B")
        .arg(script)
        .arg(subcommand)
        .args(arguments)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
#[ignore = "needs python-tuf: cargo xtask test --real"]
async fn reads_repository_created_by_python_tuf() {
    let fixture = RepositoryFixture::new().await;
    let file = fixture.path("program");
    // A test binary's content is its version string. Replace the fixture's repository with one that
    // python-tuf creates for this file.
    fs::write(&file, "1.0.0").unwrap();
    fs::remove_dir_all(fixture.path("repository")).unwrap();
    run_python_tuf(&[fixture.path("repository"), file], "make");
    let verified = fixture
        .read_at(&fixture.pinned("repository"), NOW)
        .await
        .unwrap();
    let [listed] = &verified.releases[..] else {
        panic!("{:?}", verified.releases);
    };
    // The listed URL points to the release's file.
    let release_path = listed.url.strip_prefix("file://").unwrap();
    assert_eq!(fs::read_to_string(release_path).unwrap(), "1.0.0");
    assert_eq!(fixture.verify_binary(&binary("1.0.0")).await, Ok(()));
}

#[tokio::test]
#[ignore = "needs python-tuf: cargo xtask test --real"]
async fn python_tuf_reads_our_repository() {
    let fixture = RepositoryFixture::new().await;
    let (directory, name) = (
        fixture.path("repository"),
        format!("aegis-server-1.0.0-{}", platform()),
    );
    let root = LocalRepository::new(directory.clone()).root_path().unwrap();
    let output = run_python_tuf(&[directory, root, name.into()], "read");
    assert_eq!(output, "1.0.0");
}
