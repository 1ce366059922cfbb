//! Tests the binary swap. `prepare` copies the new binary next to the installed one, and
//! `apply_binary` renames it into place.
//!
//! The swap preserves file attributes, is atomic, can be resumed or discarded, and rejects a
//! prepared file that was tampered with.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use aegis_updates_host_release::{
    Applied, BinaryError, apply_binary, discard_prepared, find_prepared, prepare,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_testbed::support::prerequisites::require_root;
use rustix::fs::{XattrFlags, getxattr, setxattr};

/// A temporary directory with an installed binary and a staged replacement.
struct SwapFixture {
    _directory: tempfile::TempDir,
    install_path: PathBuf,
    source: PathBuf,
}

const OLD: &[u8] = b"the old release";
const NEW: &[u8] = b"the new release";

impl SwapFixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let install_path = directory.path().join("database");
        let source = directory.path().join("artifact");
        fs::write(&install_path, OLD).unwrap();
        fs::set_permissions(&install_path, Permissions::from_mode(0o750)).unwrap();
        fs::write(&source, NEW).unwrap();
        Self {
            _directory: directory,
            install_path,
            source,
        }
    }

    /// Returns the path of the prepared file, next to the installed binary.
    fn prepared_path(&self) -> PathBuf {
        self.install_path
            .with_file_name(".database.aegis-updates-new")
    }
}

#[tokio::test]
async fn swap_preserves_mode() {
    assert_swap_preserves_owner_and_mode(&SwapFixture::new()).await;
}

#[tokio::test]
#[ignore = "needs root and extended attributes: cargo xtask test --real"]
async fn swap_preserves_owner_mode_and_xattrs() {
    require_root();
    let fixture = SwapFixture::new();
    let path = &fixture.install_path;
    setxattr(path, "user.origin", b"ops", XattrFlags::empty())
        .expect("this test needs a file system with extended attributes");
    std::os::unix::fs::chown(path, Some(1234), Some(4321)).unwrap();
    assert_swap_preserves_owner_and_mode(&fixture).await;
    let mut value = [0; 16];
    let length = getxattr(path, "user.origin", &mut value).unwrap();
    assert_eq!(&value[..length], b"ops");
}

async fn assert_swap_preserves_owner_and_mode(fixture: &SwapFixture) {
    // Changing the owner clears the setuid bit, so this checks that the mode is set after the
    // owner.
    fs::set_permissions(&fixture.install_path, Permissions::from_mode(0o4750)).unwrap();
    let before = fs::metadata(&fixture.install_path).unwrap();
    let prepared_binary = prepare(&fixture.source, &fixture.install_path, &Digest::of(NEW))
        .await
        .unwrap();
    assert_eq!(
        fs::read(&fixture.install_path).unwrap(),
        OLD,
        "nothing is swapped yet"
    );
    assert_eq!(
        apply_binary(&prepared_binary).await.unwrap(),
        Applied::Renamed
    );
    let after = fs::metadata(&fixture.install_path).unwrap();
    assert_eq!(fs::read(&fixture.install_path).unwrap(), NEW);
    assert_eq!(after.mode(), before.mode());
    assert_eq!((after.uid(), after.gid()), (before.uid(), before.gid()));
    assert!(!fixture.prepared_path().exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swap_is_atomic() {
    let fixture = SwapFixture::new();
    let done = AtomicBool::new(false);
    let reads = AtomicUsize::new(0);
    // One thread keeps reading the binary while another swaps it 100 times. Every read must return
    // one complete version.
    let read_counts = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let (mut old, mut new) = (0, 0);
            while !done.load(Ordering::Relaxed) {
                match fs::read(&fixture.install_path).unwrap().as_slice() {
                    OLD => old += 1,
                    NEW => new += 1,
                    other => panic!(
                        "read neither the old nor the new file: {} bytes",
                        other.len()
                    ),
                }
                reads.fetch_add(1, Ordering::SeqCst);
            }
            (old, new)
        });
        let handle = tokio::runtime::Handle::current();
        tokio::task::block_in_place(|| {
            for round in 0..100 {
                let bytes = if round % 2 == 0 { NEW } else { OLD };
                fs::write(&fixture.source, bytes).unwrap();
                handle.block_on(async {
                    let digest = Digest::of(bytes);
                    let prepared_binary = prepare(&fixture.source, &fixture.install_path, &digest)
                        .await
                        .unwrap();
                    apply_binary(&prepared_binary).await.unwrap();
                });
                // Wait until the reader has seen each version. Its current read may predate the swap.
                let enough = reads.load(Ordering::SeqCst) + 2;
                while round < 2 && reads.load(Ordering::SeqCst) < enough && !reader.is_finished() {
                    std::thread::yield_now();
                }
            }
        });
        done.store(true, Ordering::Relaxed);
        reader.join().unwrap()
    });
    assert!(
        read_counts.0 > 0 && read_counts.1 > 0,
        "the reader must see both files: {read_counts:?}"
    );
}

#[tokio::test]
async fn swap_resumes_from_prepared_file() {
    let fixture = SwapFixture::new();
    let digest = Digest::of(NEW);
    // `prepared` finds an existing prepared file, but only if it has the requested digest.
    let existing = find_prepared(&fixture.install_path, &digest).await.unwrap();
    assert!(existing.is_none());
    let prepared_binary = prepare(&fixture.source, &fixture.install_path, &digest)
        .await
        .unwrap();
    let existing = find_prepared(&fixture.install_path, &digest).await.unwrap();
    assert_eq!(existing.map(|existing| existing.digest()), Some(digest));
    let other = find_prepared(&fixture.install_path, &Digest::of(OLD)).await;
    assert!(other.unwrap().is_none());
    // Repeating the swap is harmless.
    apply_binary(&prepared_binary).await.unwrap();
    assert_eq!(
        apply_binary(&prepared_binary).await.unwrap(),
        Applied::AlreadyInstalled
    );
    assert_eq!(fs::read(&fixture.install_path).unwrap(), NEW);
    discard_prepared(&fixture.install_path).await.unwrap();
}

#[tokio::test]
async fn discard_removes_prepared_file_and_keeps_installed() {
    let fixture = SwapFixture::new();
    prepare(&fixture.source, &fixture.install_path, &Digest::of(NEW))
        .await
        .unwrap();
    discard_prepared(&fixture.install_path).await.unwrap();
    discard_prepared(&fixture.install_path).await.unwrap();
    assert!(!fixture.prepared_path().exists());
    assert_eq!(fs::read(&fixture.install_path).unwrap(), OLD);
}

#[tokio::test]
async fn prepare_rejects_digest_mismatch() {
    let fixture = SwapFixture::new();
    fs::write(&fixture.source, b"flipped").unwrap();
    let error = prepare(&fixture.source, &fixture.install_path, &Digest::of(NEW))
        .await
        .unwrap_err();
    assert!(
        matches!(error, BinaryError::DigestMismatch { .. }),
        "{error}"
    );
    assert!(!fixture.prepared_path().exists());
}

/// Covers what an attacker with write access to the directory could do between the check and the
/// rename.
#[tokio::test]
async fn swap_rejects_tampered_prepared_file() {
    type Tamper = fn(&Path);
    let attacks: [(&str, Tamper); 7] = [
        ("overwritten in place", |path| {
            fs::write(path, b"evil").unwrap()
        }),
        (
            "overwritten with the same size and modification time",
            |path| {
                let before = fs::metadata(path).unwrap().modified().unwrap();
                let file = fs::File::options().write(true).open(path).unwrap();
                file.write_all_at(b"evil", 0).unwrap();
                file.set_modified(before).unwrap();
            },
        ),
        ("truncated", |path| {
            let file = fs::File::options().write(true).open(path).unwrap();
            file.set_len(3).unwrap();
        }),
        ("another file with the same bytes", |path| {
            let aside = path.with_extension("evil");
            fs::write(&aside, NEW).unwrap();
            fs::rename(aside, path).unwrap();
        }),
        ("a symbolic link", |path| {
            let aside = path.with_extension("evil");
            fs::rename(path, &aside).unwrap();
            symlink(&aside, path).unwrap();
        }),
        ("hard-linked", |path| {
            fs::hard_link(path, path.with_extension("evil")).unwrap()
        }),
        ("gone", |path| fs::remove_file(path).unwrap()),
    ];
    for (name, tamper) in attacks {
        let fixture = SwapFixture::new();
        let prepared_binary = prepare(&fixture.source, &fixture.install_path, &Digest::of(NEW))
            .await
            .unwrap();
        tamper(&fixture.prepared_path());
        let error = apply_binary(&prepared_binary).await.expect_err(name);
        assert_eq!(error.code(), "changed_underneath", "{name}: {error}");
        assert_eq!(fs::read(&fixture.install_path).unwrap(), OLD, "{name}");
    }
}

#[tokio::test]
async fn symlinked_install_path_is_rejected() {
    let fixture = SwapFixture::new();
    let link = fixture.install_path.with_file_name("link");
    symlink(&fixture.install_path, &link).unwrap();
    let error = prepare(&fixture.source, &link, &Digest::of(NEW))
        .await
        .unwrap_err();
    assert!(matches!(error, BinaryError::NotPlain { .. }), "{error}");
    assert_eq!(error.class(), Class::ApplyFailed);
}
