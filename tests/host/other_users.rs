//! Tests that root trusts nothing that another user can write (R9), and that the links which
//! operators make keep working.

use std::fs::{self, File, Permissions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use aegis_updates_host::testing::{open_log, rotate_log, tail_log};
use aegis_updates_host_database::aegis::Credentials;
use aegis_updates_host_managers::{DetectedManager, detect_manager};
use aegis_updates_host_os::installation::marker;
use aegis_updates_host_os::{DigestCache, Install, Launch, files, start_lock};
use aegis_updates_host_release::{
    Running, apply_binary, backup_current_binary, prepare, release_dirs,
};
use aegis_updates_model::base::digest::Digest;

const USER: u32 = 65_534;
const CONTENT: &str = "name\nsecret\n";

/// The user's directory `home`, and root's directory `system` with the private file `db`.
struct Tree(tempfile::TempDir);

impl Tree {
    fn new() -> Self {
        let tree = Self(tempfile::tempdir().unwrap());
        for (name, owner) in [("", 0), ("system", 0), ("home", USER)] {
            tree.directory(name, owner, 0o755);
        }
        tree.file("system/db", 0, 0o700);
        tree
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn assign(&self, name: &str, owner: u32, mode: u32) -> PathBuf {
        let path = self.path(name);
        lchown(&path, Some(owner), None).expect("this test needs root");
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        path
    }

    fn directory(&self, name: &str, owner: u32, mode: u32) -> PathBuf {
        fs::create_dir_all(self.path(name)).unwrap();
        self.assign(name, owner, mode)
    }

    fn file(&self, name: &str, owner: u32, mode: u32) -> PathBuf {
        fs::write(self.path(name), CONTENT).unwrap();
        self.assign(name, owner, mode)
    }

    fn link(&self, name: &str, owner: u32, target: &str) -> PathBuf {
        let path = self.path(name);
        symlink(target, &path).unwrap();
        lchown(&path, Some(owner), None).unwrap();
        path
    }

    /// Installs a release in `home`, behind the user's link.
    fn release(&self, owner: u32, mode: u32) -> Install {
        self.directory("home/v1", USER, 0o755);
        self.file("home/v1/db", owner, mode);
        let link = self.link("home/current", USER, "v1");
        Install::new(link.join("db"), Some(link))
    }

    fn unpack(&self, install: &Install) -> Option<(PathBuf, Digest)> {
        let archive = self.path("release.tar");
        fs::copy("/bin/true", self.path("db")).unwrap();
        run(Command::new("tar")
            .current_dir(&self.0)
            .args(["cf", "release.tar", "db"]));
        let digest = Digest::of(&fs::read("/bin/true").unwrap());
        Some((
            release_dirs::unpack(&archive, install, &digest).ok()?,
            digest,
        ))
    }

    fn assert_system_is_untouched(&self) {
        let file = self.path("system/db");
        assert_eq!(fs::read_to_string(&file).unwrap(), CONTENT);
        assert_eq!(owner_and_mode(&file), (0, 0o700));
        assert_eq!(files::entries(&self.path("system")).unwrap(), [file]);
    }
}

fn owner_and_mode(path: &Path) -> (u32, u32) {
    let metadata = path.metadata().unwrap();
    (metadata.uid(), metadata.mode() & 0o7777)
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// Returns whether each reader accepts the path.
fn reads(path: &Path) -> [bool; 5] {
    [
        files::read_text(path).is_ok(),
        files::read_pem(path).is_ok(),
        files::read_if_present(path).is_ok(),
        Credentials::from_file(path).is_ok(),
        DigestCache::default().hash_path(path).is_ok(),
    ]
}

#[tokio::test]
#[ignore = "needs root: cargo xtask test --real"]
async fn link_reveals_only_what_its_user_can_read() {
    let tree = Tree::new();
    tree.directory("closed", 0, 0o700);
    tree.file("closed/db", 0, 0o644);
    tree.file("public", 0, 0o644);
    lchown(tree.file("group", 0, 0o640), None, Some(USER)).unwrap();
    for (path, is_allowed) in [
        (tree.link("home/a", USER, "../public"), true),
        (tree.link("home/b", USER, "../group"), true),
        (tree.link("home/c", 0, "../system/db"), true),
        (tree.link("system/d", USER, "db"), true),
        (tree.link("home/e", USER, "../system/db"), false),
        (tree.link("home/f", USER, "../closed/db"), false),
        (tree.link("home/g", USER, "..").join("system/db"), false),
        (tree.link("home/h", USER, "c"), false),
        (tree.link("home/i", 0, "e"), false),
        (tree.link("home/j", USER, "j"), false),
    ] {
        assert_eq!(reads(&path), [is_allowed; 5], "{path:?}");
        let backup = backup_current_binary(Running::Path(path), tree.0.path()).await;
        assert_eq!(backup.is_ok(), is_allowed);
    }
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn pipe_and_huge_file_do_not_block_a_read() {
    let tree = Tree::new();
    run(Command::new("mkfifo").arg(tree.path("home/pipe")));
    let pipe = tree.assign("home/pipe", USER, 0o666);
    run(Command::new("mkfifo")
        .args(["-m", "644"])
        .arg(tree.path("pipe")));
    let linked = tree.link("home/linked", USER, "../pipe");
    let huge = tree.file("home/huge", USER, 0o644);
    File::create(&huge).unwrap().set_len(100 << 30).unwrap();
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        files::sync_parent(&pipe.join("db")).unwrap_err();
        open_log(&pipe).unwrap();
        sender.send([reads(&pipe), reads(&linked), reads(&huge)])
    });
    assert_eq!(
        receiver.recv_timeout(Duration::from_secs(20)),
        Ok([[false; 5]; 3])
    );
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn start_lock_changes_no_mode_through_a_link() {
    let tree = Tree::new();
    fs::hard_link(tree.path("system/db"), tree.path("home/hard")).unwrap();
    for path in [
        tree.link("home/db", USER, "../system/db"),
        tree.path("home/hard"),
    ] {
        start_lock::lock(&path.into()).unwrap_err();
    }
    tree.assert_system_is_untouched();
}

#[tokio::test]
#[ignore = "needs root: cargo xtask test --real"]
async fn linked_directory_redirects_no_write() {
    let tree = Tree::new();
    let (source, digest) = (tree.file("new", 0, 0o755), Digest::of(CONTENT.as_bytes()));
    tree.directory("home/v1", 0, 0o755);
    tree.directory("disk", USER, 0o755);
    tree.directory("opt", 0, 0o755);
    for (directory, is_allowed) in [
        (tree.path("home"), true),
        (tree.link("home/a", USER, "v1"), true),
        (tree.link("home/b", USER, "../disk"), true),
        (tree.link("home/c", 0, "../opt"), true),
        (tree.link("home/d", USER, "../system"), false),
    ] {
        let path = directory.join("db");
        let results = [
            marker::claim(&path, "c1").is_ok(),
            files::write_durably(&path, b"old", 0o755).is_ok(),
            prepare(&source, &path, &digest).await.is_ok(),
            files::create_public_dirs(&directory.join("x/y")).is_ok(),
            files::remove_durably(&path).is_ok(),
        ];
        assert_eq!(results, [is_allowed; 5], "{directory:?}");
    }
    tree.assert_system_is_untouched();
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn log_is_not_written_through_a_link() {
    let tree = Tree::new();
    for path in [
        tree.link("home/a", USER, "../system/db"),
        tree.link("home/b", USER, "../system/new"),
    ] {
        open_log(&path).unwrap().write_all(b"output").unwrap();
        assert!(!rotate_log(&path, 1, 2).unwrap_or(false));
    }
    tail_log(&tree.link("home/c", USER, "../system").join("db"), 1).unwrap_err();
    tree.link("home/log.1", USER, "../system/db");
    assert!(rotate_log(&tree.file("home/log", USER, 0o644), 1, 2).unwrap());
    tree.assert_system_is_untouched();
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn rotated_log_is_not_set_uid() {
    let tree = Tree::new();
    rotate_log(&tree.file("home/log", USER, 0o4755), 1, 2).unwrap();
    assert_eq!(owner_and_mode(&tree.path("home/log.1")), (0, 0o644));
}

#[tokio::test]
#[ignore = "needs root: cargo xtask test --real"]
async fn release_store_redirects_no_write() {
    let tree = Tree::new();
    let install = tree.release(USER, 0o755);
    let store = tree.link("home/.current.aegis-updates-releases", USER, "../system");
    assert_eq!(tree.unpack(&install), None);
    fs::remove_file(store).unwrap();
    let (program, digest) = tree.unpack(&install).unwrap();
    fs::remove_file(&program).unwrap();
    tree.link(program.to_str().unwrap(), USER, "../../../system/db");
    prepare(&program, &install, &digest).await.unwrap_err();
    tree.assert_system_is_untouched();
}

#[tokio::test]
#[ignore = "needs root: cargo xtask test --real"]
async fn only_a_verified_release_becomes_set_uid() {
    let tree = Tree::new();
    let install = tree.release(0, 0o4755);
    let (program, digest) = tree.unpack(&install).unwrap();
    fs::write(&program, "changed by its owner").unwrap();
    prepare(&program, &install, &digest).await.unwrap_err();
    assert_eq!(owner_and_mode(&program), (USER, 0o755));

    tree.unpack(&install).unwrap();
    let prepared = prepare(&program, &install, &digest).await.unwrap();
    apply_binary(&prepared).await.unwrap();
    assert_eq!(owner_and_mode(install.program()), (0, 0o4755));
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn set_uid_process_counts_as_its_caller() {
    // This leaves the same IDs as a set-user-ID program, also on a `nosuid` file system.
    let mut child = Command::new("setpriv")
        .args(["--ruid", &USER.to_string(), "bash", "-pc", "echo; read"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let launch = Launch::from_pid(child.id());
    child.wait().unwrap();
    assert_eq!(launch.unwrap().owner.unwrap().user, USER);
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn process_cannot_claim_the_pm2_home_of_another_user() {
    let tree = Tree::new();
    for (home, owner) in [("home", USER), ("system", 0)] {
        tree.file(&format!("{home}/pm2.pid"), owner, 0o644);
        let mut pm2 = Command::new("/bin/bash")
            .arg0("PM2 v5")
            .args(["-c", "(printf %010d $BASHPID; read); true"])
            .env("PM2_HOME", tree.path(home))
            .uid(USER)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let pid = std::io::read_to_string(pm2.stdout.take().unwrap().take(10)).unwrap();
        let manager = detect_manager(pid.parse().unwrap());
        pm2.wait().unwrap();
        assert_eq!(
            matches!(manager, DetectedManager::Pm2 { .. }),
            owner == USER
        );
    }
}
