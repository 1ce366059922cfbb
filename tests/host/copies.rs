//! Tests copies and restores on real files. As root, the data belongs to an unprivileged user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use aegis_updates_host_database::testing::SavedFiles;
use aegis_updates_host_database::{
    CopyStore, DataDir, OwnFiles, RestoreChange, StoreNote, store_paths,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::{CopyId, CopyKind};
use aegis_updates_testbed::support::prerequisites::require_root;

const NOBODY: u32 = 65534;

struct Fixture {
    root: tempfile::TempDir,
}

impl Fixture {
    /// Creates a data directory with `documents/a` and `keys`.
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::set_permissions(root.path(), Permissions::from_mode(0o755)).unwrap();
        let fixture = Self { root };
        fixture.write("data/documents/a", "old");
        fixture.write("data/keys", "old");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    /// Writes a file as the database would.
    fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        for part in path.ancestors().take(name.split('/').count()) {
            if is_root() {
                lchown(part, Some(NOBODY), Some(NOBODY)).unwrap();
            }
        }
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }

    /// Replaces an entry with a link.
    fn link(&self, name: &str, target: &str) {
        let path = self.path(name);
        let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
        symlink(self.path(target), self.path(name)).unwrap();
    }

    /// Creates a directory with one file, which only this process's user may enter.
    fn private_directory(&self) {
        fs::create_dir(self.path("private")).unwrap();
        fs::write(self.path("private/keep"), "private").unwrap();
        fs::set_permissions(self.path("private"), Permissions::from_mode(0o700)).unwrap();
    }

    fn data(&self) -> DataDir {
        DataDir::open(&self.path("data"), None).unwrap()
    }

    fn store(&self) -> CopyStore {
        CopyStore::create(&self.data(), &self.path("daemon")).unwrap()
    }

    /// Saves a copy, and returns the path of its store.
    fn save(&self, name: &str) -> PathBuf {
        let label = (CopyKind::BeforeUpdate, None);
        self.store()
            .save(&self.data(), &id(name), label, || true)
            .unwrap();
        store_paths(&self.path("data")).unwrap().remove(0)
    }

    fn copy_ids(&self, data_dir: &str) -> Vec<CopyId> {
        let copies = CopyStore::open(&self.path(data_dir))
            .unwrap()
            .list()
            .unwrap();
        copies.into_iter().map(|copy| copy.id).collect()
    }

    fn copy(&self) -> SavedFiles {
        let directory = self.path("copy");
        let links = Some(self.data().copy_to(&directory).unwrap().links);
        SavedFiles { directory, links }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[test]
fn restore_replaces_a_new_link_and_leaves_its_target_alone() {
    for (entry, target) in [
        ("data/documents", "private"),
        ("data/documents", "other"),
        ("data/documents/a", "private/keep"),
        ("data/keys", "other/keep"),
        ("data/surplus", "other"),
    ] {
        let fixture = Fixture::new();
        fixture.private_directory();
        fixture.write("other/keep", "other");
        let saved = fixture.copy();
        fixture.link(entry, target);
        fixture.data().restore(&saved, &|_, _| true).unwrap();
        for directory in ["private", "other"] {
            assert_eq!(fixture.path(directory).read_dir().unwrap().count(), 1);
            assert_eq!(
                fixture.read(&format!("{directory}/keep")).unwrap(),
                directory
            );
        }
        let owner = |name| fixture.path(name).metadata().unwrap().uid();
        assert_eq!(owner("private"), rustix::process::geteuid().as_raw());
        assert_eq!(owner("data/documents/a"), owner("data"));
        assert!(fixture.data().differences(&saved).unwrap().is_empty());
    }
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn files_that_the_user_cannot_read_are_neither_copied_nor_removed() {
    require_root();
    let fixture = Fixture::new();
    fixture.private_directory();
    fixture.link("data/stolen", "private/keep");
    fs::write(fixture.path("data/foreign"), "root's").unwrap();
    fs::set_permissions(fixture.path("data/foreign"), Permissions::from_mode(0o600)).unwrap();
    let saved = fixture.copy();
    assert!(fixture.path("copy/stolen").is_symlink() && !fixture.path("copy/foreign").exists());
    fixture.data().restore(&saved, &|_, _| true).unwrap();
    assert_eq!(fixture.read("data/foreign").unwrap(), "root's");

    // The data directory itself may be replaced with a link.
    fixture.link("data", "private");
    lchown(fixture.path("data"), Some(NOBODY), None).unwrap();
    assert!(DataDir::open(&fixture.path("data"), None).is_err());
}

#[test]
fn linked_directory_is_copied_and_restored_through_its_link() {
    let fixture = Fixture::new();
    fixture.write("disk/a", "old");
    fixture.link("data/documents", "disk");
    let saved = fixture.copy();
    assert!(!fixture.path("copy/documents").is_symlink());
    fixture.write("disk/a", "new");
    fixture.write("disk/b", "new");
    fs::remove_file(fixture.path("data/documents")).unwrap();
    fixture.data().restore(&saved, &|_, _| true).unwrap();
    assert!(fixture.path("data/documents").is_symlink());
    assert_eq!(fixture.read("disk/a").unwrap(), "old");
    assert_eq!(fixture.read("disk/b"), None);
}

#[test]
fn restore_changes_only_the_selected_paths_and_keeps_modes() {
    let fixture = Fixture::new();
    let document = fixture.path("data/documents/a");
    fs::set_permissions(&document, Permissions::from_mode(0o640)).unwrap();
    fixture.write("data/backups/b", "old");
    let saved = fixture.copy();
    assert!(!fixture.path("copy/backups").exists());
    fs::remove_dir_all(fixture.path("data/documents")).unwrap();
    fixture.write("data/keys", "new");
    let is_document = |path: &Path, _: RestoreChange| path.starts_with("documents");
    fixture.data().restore(&saved, &is_document).unwrap();
    assert_eq!(document.metadata().unwrap().mode() & 0o777, 0o640);
    let differences = fixture.data().differences(&saved).unwrap();
    assert_eq!(differences, [Path::new("keys")]);

    // A copy that no longer exists must not look like an empty one.
    fs::remove_dir_all(&saved.directory).unwrap();
    assert!(fixture.data().restore(&saved, &|_, _| true).is_err());
    assert_eq!(fixture.read("data/keys").unwrap(), "new");
}

fn id(text: &str) -> CopyId {
    text.parse().unwrap()
}

#[test]
fn saved_copy_is_never_replaced_and_is_out_of_the_users_reach() {
    let fixture = Fixture::new();
    let (data, label) = (fixture.data(), (CopyKind::BeforeUpdate, None));
    let store = fixture.store();
    assert!(store.save(&data, &id("c-1"), label, || false).is_err());
    assert!(store.list().unwrap().is_empty());
    store.save(&data, &id("c-1"), label, || true).unwrap();
    fixture.write("data/keys", "damaged");
    store.save(&data, &id("c-1"), label, || true).unwrap();
    let saved = &store_paths(data.path()).unwrap()[0].join("c-1/keys");
    assert_eq!(fs::read_to_string(saved).unwrap(), "old");
    assert_eq!(data.open_file(saved).is_err(), is_root());
    assert_eq!(store.list().unwrap()[0].bytes, 6);
    store.delete(&id("c-1")).unwrap();
    assert!(store.list().unwrap().is_empty());
}

#[test]
fn store_that_the_user_substituted_is_ignored() {
    let fixture = Fixture::new();
    fixture.private_directory();
    fixture.link("data/.aegis-updates-copies", "private");
    fixture.save("c-1");
    assert_eq!(fixture.copy_ids("data"), [id("c-1")]);
    assert_eq!(fixture.path("private").read_dir().unwrap().count(), 1);
}

#[test]
#[ignore = "needs root: cargo xtask test --real"]
fn store_that_the_user_owns_is_set_aside() {
    require_root();
    let fixture = Fixture::new();
    fixture.write("data/.aegis-updates-copies/c-1/keys", "forged");
    let first = fixture.save("c-2");
    lchown(&first, Some(NOBODY), None).unwrap();
    fixture.save("c-3");
    assert_eq!(fixture.copy_ids("data"), [id("c-3")]);
    let exposed = [fixture.path("data/.aegis-updates-copies"), first.clone()];
    assert_eq!(
        fixture.store().notes().unwrap(),
        exposed.map(StoreNote::Exposed)
    );
    lchown(&first, Some(0), None).unwrap();
    assert_eq!(fixture.copy_ids("data"), [id("c-2"), id("c-3")]);
}

#[test]
fn missing_copy_names_the_store_that_is_set_aside() {
    let fixture = Fixture::new();
    let store = fixture.save("c-1");
    fs::set_permissions(&store, Permissions::from_mode(0o777)).unwrap();
    let note = StoreNote::Exposed(store).to_string();
    for (name, is_set_aside) in [("c-1", true), ("c-2", false)] {
        let error = fixture.store().files_of(&id(name)).map(drop).unwrap_err();
        assert!(error.is_not_found());
        assert_eq!(error.source.to_string() == note, is_set_aside, "{name}");
    }
}

#[test]
fn store_is_outside_the_parent_of_the_data_and_only_exists_with_a_copy() {
    let fixture = Fixture::new();
    fixture.write("aegis/nodes/9090/keys", "old");
    fixture.link("data", "aegis/nodes/9090");
    drop(fixture.store());
    assert_eq!(fixture.root.path().read_dir().unwrap().count(), 2);
    assert_eq!(fixture.save("c-1").parent(), Some(fixture.root.path()));
    assert_eq!(fixture.store().notes().unwrap(), []);
}

#[test]
fn copies_follow_their_directory_and_not_its_path() {
    let fixture = Fixture::new();
    let store = fixture.save("c-1");
    let birth = |name| fixture.path(name).metadata().unwrap().created().unwrap();
    fs::rename(fixture.path("data"), fixture.path("moved")).unwrap();
    fixture.write("data/keys", "unrelated");
    // The kernel's file times advance only every few milliseconds.
    while birth("data") == birth("moved") {
        fs::remove_dir_all(fixture.path("data")).unwrap();
        fixture.write("data/keys", "unrelated");
    }
    assert_eq!(fixture.copy_ids("moved"), [id("c-1")]);
    assert_eq!(fixture.copy_ids("data"), []);
    assert_eq!(
        fixture.store().notes().unwrap(),
        [StoreNote::Orphaned(store)]
    );
}

#[test]
fn binary_and_its_companions_are_neither_copied_nor_restored() {
    for directory in ["data", "data/bin"] {
        let fixture = Fixture::new();
        let names = [
            "db",
            "db.locked-by-aegis-updates",
            ".db.aegis-updates-new",
            "db.conf",
        ];
        let [binary, lock, prepared, settings] = names.map(|name| format!("{directory}/{name}"));
        for name in [&binary, &lock, &settings] {
            fixture.write(name, "old");
        }
        // A copy that contains these files must not restore them.
        let saved = fixture.copy();
        fs::remove_file(fixture.path(&lock)).unwrap();
        for name in [&binary, &prepared, &settings] {
            fixture.write(name, "new");
        }
        let own = OwnFiles::new(&fixture.path("data"), [&*fixture.path(&binary)]);
        let data = fixture.data().without(own);
        data.restore(&saved, &|_, _| true).unwrap();
        let contents =
            [binary, lock, prepared, settings].map(|it| fixture.read(&it).unwrap_or_default());
        assert_eq!(contents, ["new", "", "new", "old"]);
        assert_eq!(data.copy_to(&fixture.path("second")).unwrap().bytes, 9);
    }
}

#[test]
fn copies_of_stored_format_2_are_listed_and_restored() {
    let fixture = Fixture::new();
    let binary = Digest::of(b"old");
    for name in [
        format!(".aegis-updates-copies/{binary}/keys"),
        ".aegis-updates-copies/newer/keys".to_owned(),
        format!(".aegis-updates/p-1-{binary}/keys"),
        ".aegis-updates/going-back/graph".to_owned(),
    ] {
        let path = fixture.path("data").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "saved").unwrap();
    }
    let data = fixture.data();
    let store = fixture.store();
    assert_eq!(fixture.read("data/graph").unwrap(), "saved");
    let copies = store.list().unwrap();
    assert_eq!(copies.len(), 3);
    // Both stores have left the data directory.
    assert_eq!(data.path().read_dir().unwrap().count(), 3);
    for label in [
        (CopyKind::BeforeUpdate, Some(binary)),
        (CopyKind::WholeDirectory, Some(binary)),
        (CopyKind::Replaced, None),
    ] {
        assert!(copies.iter().any(|copy| (copy.kind, copy.binary) == label));
    }
    let saved = store.files_of(&id(&binary.to_string())).unwrap();
    data.restore(&saved, &|path, _| path.starts_with("keys"))
        .unwrap();
    assert_eq!(fixture.read("data/keys").unwrap(), "saved");
}

#[test]
fn restore_tells_the_selector_what_each_change_would_remove() {
    let fixture = Fixture::new();
    let saved = fixture.copy();
    fs::remove_file(fixture.path("data/keys")).unwrap();
    for name in ["data/keys/a", "data/documents/a", "data/documents/b"] {
        fixture.write(name, "new");
    }
    fixture.link("data/linked", "data/documents");
    let changes = std::cell::RefCell::new(Vec::new());
    let decline = |path: &Path, change: RestoreChange| {
        changes.borrow_mut().push((path.to_owned(), change));
        false
    };
    fixture.data().restore(&saved, &decline).unwrap();
    let expected = [
        (PathBuf::from("linked"), RestoreChange::RemoveDirectory),
        (PathBuf::from("documents/b"), RestoreChange::RemoveFile),
        (PathBuf::from("documents/a"), RestoreChange::Write),
        (PathBuf::from("keys"), RestoreChange::RemoveDirectory),
    ];
    assert_eq!(changes.into_inner(), expected);
}

#[test]
fn unreadable_copy_is_not_a_missing_one() {
    let fixture = Fixture::new();
    // Not even root can read a link to itself.
    symlink("c-2", fixture.save("c-1").join("c-2")).unwrap();
    let store = fixture.store();
    let error = store.files_of(&id("c-2")).map(drop).unwrap_err();
    assert!(!error.is_not_found());
    assert!(store.delete(&id("c-2")).is_err());
}
