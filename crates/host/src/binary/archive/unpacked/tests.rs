//! Tests for installing, rolling back and rejecting multi-file releases.

use std::process::Command;

use super::*;
use crate::binary::{apply_binary, discard, prepare};

struct Place {
    directory: tempfile::TempDir,
    install: Install,
}

impl Place {
    /// Creates an installation whose `current` link points to a release named `old`, with a binary
    /// and a data file.
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let link = directory.path().join("current");
        let install = Install::new(link.join("bin/server"), Some(link.clone()));
        let place = Self { directory, install };
        place.release("old", "old");
        symlink("old", link).unwrap();
        place
    }

    fn release(&self, name: &str, words: &str) -> Digest {
        let release = self.directory.path().join(name);
        fs::create_dir_all(release.join("bin")).unwrap();
        fs::create_dir_all(release.join("lib")).unwrap();
        let mut program = fs::read("/bin/true").unwrap();
        program.extend_from_slice(words.as_bytes());
        fs::write(release.join("bin/server"), &program).unwrap();
        fs::write(release.join("lib/words-1"), words).unwrap();
        symlink("words-1", release.join("lib/words")).unwrap();
        Digest::of(&program)
    }

    fn packed(&self, name: &str) -> PathBuf {
        let archive = self.directory.path().join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.arg("-czf").arg(&archive).arg("-C");
        let packed = tar.arg(self.directory.path()).arg(name).status();
        assert!(packed.unwrap().success());
        archive
    }

    fn words(&self) -> String {
        fs::read_to_string(self.install.replaced().join("lib/words")).unwrap()
    }

    async fn put(&self, program: &Digest) {
        let none = Path::new("");
        let ready = prepare(none, &self.install, program).await.unwrap();
        assert!(ready.is_ready().await);
        apply_binary(&ready).await.unwrap();
    }
}

#[tokio::test]
async fn one_rename_puts_all_of_it_in_place_and_another_takes_it_back() {
    let place = Place::new();
    let old = verify::digest_of(&File::open(place.install.program()).unwrap()).unwrap();
    let new = place.release("new", "new");
    let program = unpack(&place.packed("new"), &place.install, &new).unwrap();
    assert_eq!(place.words(), "old");
    assert!(
        place
            .install
            .may_run_as()
            .contains(&program.canonicalize().unwrap())
    );
    place.put(&new).await;
    assert_eq!(place.words(), "new");
    assert_eq!(prune(&place.install, &BTreeSet::from([old]), 0).unwrap(), 0);
    place.put(&old).await;
    assert_eq!(place.words(), "old");
    // Pruning never deletes `old`, a directory that the daemon did not create.
    assert_eq!(prune(&place.install, &BTreeSet::new(), 0).unwrap(), 1);
    assert_eq!(place.words(), "old");
    assert!(root_of(&new, &place.install).is_err());
    discard(&place.install).await.unwrap();
}

#[test]
fn what_leads_out_of_a_release_is_refused_and_nothing_of_it_stays() {
    for leads in ["/etc/passwd", "../../..", "nowhere"] {
        let place = Place::new();
        let hostile = place.release("hostile", "hostile");
        let link = place.directory.path().join("hostile/lib/link");
        symlink(leads, link).unwrap();
        let refused = unpack(&place.packed("hostile"), &place.install, &hostile);
        assert!(matches!(refused, Err(Error::Archive { .. })), "{refused:?}");
        assert!(root_of(&hostile, &place.install).is_err());
    }
    let place = Place::new();
    let other = Digest::of(b"another program");
    place.release("new", "new");
    let refused = unpack(&place.packed("new"), &place.install, &other).unwrap_err();
    assert!(refused.to_string().contains("no bin/server"), "{refused}");
}

#[test]
fn a_directory_that_no_link_leads_to_is_not_replaced() {
    let place = Place::new();
    let link = place.install.replaced();
    fs::remove_file(link).unwrap();
    fs::rename(place.directory.path().join("old"), link).unwrap();
    let why = remember(&place.install).unwrap_err().to_string();
    assert!(why.contains("is not a symbolic link"), "{why}");
}

/// A power loss can leave a partial release in either the temporary or the final directory.
#[test]
fn what_was_cut_short_is_unpacked_anew() {
    for left in [PART.to_owned(), "whole".to_owned()] {
        let place = Place::new();
        let new = place.release("new", "new");
        let left = left.replace("whole", &new.to_string());
        let half = place.install.releases().unwrap().join(left);
        fs::create_dir_all(half.join("bin")).unwrap();
        fs::write(half.join("bin/server"), "half").unwrap();
        let program = unpack(&place.packed("new"), &place.install, &new).unwrap();
        verify::verify(&program, &new).unwrap();
        assert!(!place.install.releases().unwrap().join(PART).exists());
    }
}
