//! Tests staging, which validates a downloaded binary, and the probe that then runs it with
//! `--help`. Uses real builds of the reference node.

use std::fs;

use aegis_updates_host_os::ExecutorLock;
use aegis_updates_host_release::{BinaryError, BinaryProbe, stage_binary};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_testbed::releases::Recipe;

fn help_probe() -> BinaryProbe {
    BinaryProbe::new(vec!["--help".to_owned()])
}

#[tokio::test]
async fn valid_release_is_staged_and_probed() {
    let directory = tempfile::tempdir().unwrap();
    let release = Recipe::healthy("1.1.0").build_blocking(&directory.path().join("release"));
    let digest: Digest = release.sha256.parse().unwrap();
    let staged = stage_binary(&release.path, &digest).await.unwrap();
    let lock = ExecutorLock::try_acquire(&directory.path().join("executor.lock")).unwrap();
    help_probe().run(&staged.path, Some(&lock)).await.unwrap();
}

#[tokio::test]
async fn staging_rejects_truncated_and_wrong_architecture_binaries() {
    let directory = tempfile::tempdir().unwrap();
    let release = Recipe::healthy("1.1.0").build_blocking(&directory.path().join("release"));
    let whole = fs::read(&release.path).unwrap();
    let path = directory.path().join("artifact");

    fs::write(&path, &whole[..whole.len() / 2]).unwrap();
    let error = stage_binary(&path, &Digest::of(&whole[..whole.len() / 2]))
        .await
        .unwrap_err();
    assert!(matches!(error, BinaryError::Truncated { .. }), "{error}");

    let mut foreign = whole;
    // Set the ELF `e_machine` field to the other architecture: 62 is x86-64, and 183 is AArch64.
    let other: u16 = if cfg!(target_arch = "aarch64") {
        62
    } else {
        183
    };
    foreign[18..20].copy_from_slice(&other.to_le_bytes());
    fs::write(&path, &foreign).unwrap();
    let error = stage_binary(&path, &Digest::of(&foreign))
        .await
        .unwrap_err();
    assert!(
        matches!(error, BinaryError::WrongMachine { found, .. } if found == other),
        "{error}"
    );
}

#[tokio::test]
async fn crashing_binary_fails_the_probe() {
    let directory = tempfile::tempdir().unwrap();
    let release = Recipe::healthy("1.1.0").build_blocking(&directory.path().join("release"));
    let mut broken = fs::read(&release.path).unwrap();
    // Point the ELF entry point at an unmapped address. The file stays complete but cannot run.
    broken[24..32].copy_from_slice(&0x7fff_ffff_f000_u64.to_le_bytes());
    let path = directory.path().join("broken");
    fs::write(&path, &broken).unwrap();
    let staged = stage_binary(&path, &Digest::of(&broken)).await.unwrap();
    let error = help_probe().run(&staged.path, None).await.unwrap_err();
    assert!(
        matches!(&error, BinaryError::ProbeFailed { outcome, .. } if outcome.contains("signal")),
        "{error}"
    );
}
