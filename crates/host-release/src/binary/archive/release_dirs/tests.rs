//! Tests the installation, rollback and rejection of multi-file releases in a temporary directory.
//!
//! Each release is a directory, and the symbolic link `current` points to the installed one.

use std::process::Command;

use super::*;
use crate::binary::{apply_binary, discard, prepare};

struct Fixture {
    directory: tempfile::TempDir,
    install: Install,
}

impl Fixture {
    /// Creates an installation whose `current` link points to a release named `old`, with a binary
    /// and a data file.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("current");
        let install = Install::new(link.join("bin/server"), Some(link.clone()));
        let fixture = Self { directory, install };
        fixture.create_release("old", "old");
        symlink("old", link).unwrap();
        fixture
    }

    /// Creates the release directory `name` and returns its binary's digest. `data` is written to
    /// the data file and appended to the binary, so that each release has a different digest.
    fn create_release(&self, name: &str, data: &str) -> Digest {
        let release = self.directory.path().join(name);
        fs::create_dir_all(release.join("bin")).unwrap();
        fs::create_dir_all(release.join("lib")).unwrap();
        let mut program = fs::read("/bin/true").unwrap();
        program.extend_from_slice(data.as_bytes());
        fs::write(release.join("bin/server"), &program).unwrap();
        fs::write(release.join("lib/words-1"), data).unwrap();
        symlink("words-1", release.join("lib/words")).unwrap();
        Digest::of(&program)
    }

    fn pack(&self, name: &str) -> PathBuf {
        let archive = self.directory.path().join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.arg("-czf").arg(&archive).arg("-C");
        let packed = tar.arg(self.directory.path()).arg(name).status();
        assert!(packed.unwrap().success());
        archive
    }

    fn installed_data(&self) -> String {
        fs::read_to_string(self.install.swap_path().join("lib/words")).unwrap()
    }

    /// Points `current` at the stored release whose binary has this digest.
    async fn swap_to(&self, digest: &Digest) {
        let unused_source = Path::new("");
        let prepared = prepare(unused_source, &self.install, digest).await.unwrap();
        assert!(prepared.is_ready().await);
        apply_binary(&prepared).await.unwrap();
    }
}

#[tokio::test]
async fn swap_and_rollback_replace_the_whole_directory() {
    let fixture = Fixture::new();
    let old = digest_of(&File::open(fixture.install.program()).unwrap()).unwrap();
    let new = fixture.create_release("new", "new");
    let program = unpack(&fixture.pack("new"), &fixture.install, &new).unwrap();
    // Unpacking does not change the installed release.
    assert_eq!(fixture.installed_data(), "old");
    assert!(
        fixture
            .install
            .executable_paths()
            .contains(&program.canonicalize().unwrap())
    );
    fixture.swap_to(&new).await;
    assert_eq!(fixture.installed_data(), "new");
    // Nothing is pruned: `new` is installed and `old` is listed as needed.
    assert_eq!(
        prune(&fixture.install, &BTreeSet::from([old]), 0).unwrap(),
        0
    );
    fixture.swap_to(&old).await;
    assert_eq!(fixture.installed_data(), "old");
    // Pruning never deletes `old`, a directory that the daemon did not create.
    assert_eq!(prune(&fixture.install, &BTreeSet::new(), 0).unwrap(), 1);
    assert_eq!(fixture.installed_data(), "old");
    assert!(release_root(&new, &fixture.install).is_err());
    discard(&fixture.install).await.unwrap();
}

#[test]
fn escaping_links_and_wrong_binaries_are_rejected() {
    for link_target in ["/etc/passwd", "../../..", "nowhere"] {
        let fixture = Fixture::new();
        let hostile = fixture.create_release("hostile", "hostile");
        let link = fixture.directory.path().join("hostile/lib/link");
        symlink(link_target, link).unwrap();
        let refused = unpack(&fixture.pack("hostile"), &fixture.install, &hostile);
        assert!(matches!(refused, Err(Error::Archive { .. })), "{refused:?}");
        assert!(release_root(&hostile, &fixture.install).is_err());
    }
    let fixture = Fixture::new();
    let other = Digest::of(b"another program");
    fixture.create_release("new", "new");
    let refused = unpack(&fixture.pack("new"), &fixture.install, &other).unwrap_err();
    assert!(refused.to_string().contains("no bin/server"), "{refused}");
}

#[test]
fn release_link_must_be_a_symlink() {
    let fixture = Fixture::new();
    let link = fixture.install.swap_path();
    fs::remove_file(link).unwrap();
    fs::rename(fixture.directory.path().join("old"), link).unwrap();
    let message = register_installed(&fixture.install)
        .unwrap_err()
        .to_string();
    assert!(message.contains("is not a symbolic link"), "{message}");
}

/// A power loss can leave a partial release in either the temporary or the final directory.
#[test]
fn interrupted_unpack_is_redone() {
    // `whole` is a placeholder for the final directory, which is named after the digest.
    for leftover in [TEMP_DIR_NAME.to_owned(), "whole".to_owned()] {
        let fixture = Fixture::new();
        let new = fixture.create_release("new", "new");
        let leftover = leftover.replace("whole", &new.to_string());
        let partial_dir = fixture.install.releases_dir().unwrap().join(leftover);
        fs::create_dir_all(partial_dir.join("bin")).unwrap();
        fs::write(partial_dir.join("bin/server"), "half").unwrap();
        let program = unpack(&fixture.pack("new"), &fixture.install, &new).unwrap();
        verify::verify(&program, &new).unwrap();
        assert!(
            !fixture
                .install
                .releases_dir()
                .unwrap()
                .join(TEMP_DIR_NAME)
                .exists()
        );
    }
}
