//! Tests the binary swap. It preserves file attributes, is atomic, and rejects a prepared file that
//! was tampered with.

use std::fs::{self, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::failure::Class;
use aegis_updates_host::binary::{Applied, Error, apply_binary, discard, prepare, prepared};
use rustix::fs::{XattrFlags, getxattr, setxattr};

/// A temporary directory with an installed binary and a staged replacement.
struct Shop {
    _directory: tempfile::TempDir,
    install_path: PathBuf,
    source: PathBuf,
}

const OLD: &[u8] = b"the old release";
const NEW: &[u8] = b"the new release";

impl Shop {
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
    fn beside(&self) -> PathBuf {
        self.install_path
            .with_file_name(".database.aegis-updates-new")
    }
}

#[tokio::test]
async fn the_new_file_has_the_installed_files_owner_mode_and_attributes() {
    let shop = Shop::new();
    let attributed = setxattr(
        &shop.install_path,
        "user.origin",
        b"ops",
        XattrFlags::empty(),
    )
    .is_ok();
    let root = rustix::process::geteuid().is_root();
    if root {
        std::os::unix::fs::chown(&shop.install_path, Some(1234), Some(4321)).unwrap();
    } else {
        println!("skipped in part: needs root to give a file to another user");
    }
    // Changing the owner clears the setuid bit, so this checks that the mode is set after the
    // owner.
    fs::set_permissions(&shop.install_path, Permissions::from_mode(0o4750)).unwrap();
    let before = fs::metadata(&shop.install_path).unwrap();
    let ready = prepare(&shop.source, &shop.install_path, &Digest::of(NEW))
        .await
        .unwrap();
    assert_eq!(
        fs::read(&shop.install_path).unwrap(),
        OLD,
        "nothing is swapped yet"
    );
    assert_eq!(apply_binary(&ready).await.unwrap(), Applied::Renamed);
    let after = fs::metadata(&shop.install_path).unwrap();
    assert_eq!(fs::read(&shop.install_path).unwrap(), NEW);
    assert_eq!(after.mode(), before.mode());
    assert_eq!((after.uid(), after.gid()), (before.uid(), before.gid()));
    if attributed {
        let mut value = [0; 16];
        let length = getxattr(&shop.install_path, "user.origin", &mut value).unwrap();
        assert_eq!(&value[..length], b"ops");
    } else {
        println!("skipped in part: this file system has no user attributes");
    }
    assert!(!shop.beside().exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_path_is_the_old_or_the_new_file_at_every_instant() {
    let shop = Shop::new();
    let done = AtomicBool::new(false);
    let looks = std::thread::scope(|scope| {
        let prober = scope.spawn(|| {
            let (mut old, mut new) = (0, 0);
            while !done.load(Ordering::Relaxed) {
                match fs::read(&shop.install_path).unwrap().as_slice() {
                    OLD => old += 1,
                    NEW => new += 1,
                    other => panic!("a third file was seen: {} bytes", other.len()),
                }
            }
            (old, new)
        });
        let handle = tokio::runtime::Handle::current();
        tokio::task::block_in_place(|| {
            for round in 0..100 {
                let bytes = if round % 2 == 0 { NEW } else { OLD };
                fs::write(&shop.source, bytes).unwrap();
                handle.block_on(async {
                    let digest = Digest::of(bytes);
                    let ready = prepare(&shop.source, &shop.install_path, &digest)
                        .await
                        .unwrap();
                    apply_binary(&ready).await.unwrap();
                });
            }
        });
        done.store(true, Ordering::Relaxed);
        prober.join().unwrap()
    });
    assert!(
        looks.0 > 0 && looks.1 > 0,
        "the reader must see both files: {looks:?}"
    );
}

#[tokio::test]
async fn a_daemon_that_restarts_goes_on_from_what_lies_there() {
    let shop = Shop::new();
    let digest = Digest::of(NEW);
    let found = prepared(&shop.install_path, &digest).await.unwrap();
    assert!(found.is_none());
    let ready = prepare(&shop.source, &shop.install_path, &digest)
        .await
        .unwrap();
    let found = prepared(&shop.install_path, &digest).await.unwrap();
    assert_eq!(found.map(|found| found.digest()), Some(digest));
    let other = prepared(&shop.install_path, &Digest::of(OLD)).await;
    assert!(other.unwrap().is_none());
    apply_binary(&ready).await.unwrap();
    assert_eq!(
        apply_binary(&ready).await.unwrap(),
        Applied::AlreadyInstalled
    );
    assert_eq!(fs::read(&shop.install_path).unwrap(), NEW);
    discard(&shop.install_path).await.unwrap();
}

#[tokio::test]
async fn a_node_that_is_put_back_keeps_its_old_file_and_nothing_beside_it() {
    let shop = Shop::new();
    prepare(&shop.source, &shop.install_path, &Digest::of(NEW))
        .await
        .unwrap();
    discard(&shop.install_path).await.unwrap();
    discard(&shop.install_path).await.unwrap();
    assert!(!shop.beside().exists());
    assert_eq!(fs::read(&shop.install_path).unwrap(), OLD);
}

#[tokio::test]
async fn a_source_with_other_bytes_is_never_prepared() {
    let shop = Shop::new();
    fs::write(&shop.source, b"flipped").unwrap();
    let error = prepare(&shop.source, &shop.install_path, &Digest::of(NEW))
        .await
        .unwrap_err();
    assert!(matches!(error, Error::DigestMismatch { .. }), "{error}");
    assert!(!shop.beside().exists());
}

/// Covers what an attacker with write access to the directory could do between the check and the
/// rename.
#[tokio::test]
async fn a_file_swapped_after_it_was_prepared_is_refused() {
    type Trick = fn(&Path);
    let tricks: [(&str, Trick); 7] = [
        ("other bytes in the same file", |path| {
            fs::write(path, b"evil").unwrap()
        }),
        ("as many other bytes, and the time set back", |path| {
            let before = fs::metadata(path).unwrap().modified().unwrap();
            let file = fs::File::options().write(true).open(path).unwrap();
            file.write_all_at(b"evil", 0).unwrap();
            file.set_modified(before).unwrap();
        }),
        ("fewer bytes", |path| {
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
        ("a second name", |path| {
            fs::hard_link(path, path.with_extension("evil")).unwrap()
        }),
        ("gone", |path| fs::remove_file(path).unwrap()),
    ];
    for (name, trick) in tricks {
        let shop = Shop::new();
        let ready = prepare(&shop.source, &shop.install_path, &Digest::of(NEW))
            .await
            .unwrap();
        trick(&shop.beside());
        let error = apply_binary(&ready).await.expect_err(name);
        assert_eq!(error.code(), "changed_underneath", "{name}: {error}");
        assert_eq!(fs::read(&shop.install_path).unwrap(), OLD, "{name}");
    }
}

#[tokio::test]
async fn an_install_path_that_is_a_link_is_refused_by_name() {
    let shop = Shop::new();
    let link = shop.install_path.with_file_name("link");
    symlink(&shop.install_path, &link).unwrap();
    let error = prepare(&shop.source, &link, &Digest::of(NEW))
        .await
        .unwrap_err();
    assert!(matches!(error, Error::NotPlain { .. }), "{error}");
    assert_eq!(error.class(), Class::ApplyFailed);
}
