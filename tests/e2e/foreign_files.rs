//! Tests that a `node.data_dir` may also hold files of the operator: no command deletes or overwrites
//! them. No daemon runs here.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use aegis_updates_testbed::stage;
use aegis_updates_testbed::support::programs::{assert_contains, run_checked, words};
use tempfile::TempDir;

const POSTRM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/debian/postrm");
const DATA_DIR: &str = "var/lib/aegis-updates";
const CONFIG: &str = "etc/aegis-updates/config.toml";

/// Each of the operator's files, with the entry by which it must be reported.
const FOREIGN: [(&str, &str); 11] = [
    ("aegis/kv_store.json", "aegis"),
    ("notes.txt", "notes.txt"),
    (".hidden", ".hidden"),
    ("..two dots", "..two dots"),
    ("member.json.saved", "member.json.saved"),
    ("old\nmember.json", "old"),
    ("backups/nightly/kv_store.json", "backups/nightly"),
    ("boot.json/kv_store.json", "boot.json"),
    ("data-checks", "data-checks"),
    ("raft/db/notes.log", "raft/db/notes.log"),
    ("tls/site.key", "tls/site.key"),
];

/// What a daemon leaves behind if it is killed.
const INTERRUPTED: [&str; 5] = [
    ".member.json.writing",
    "ledger/.ledger.json.mirror.writing",
    "raft/db/000012.sst",
    "raft/images/00000000000000000100-2.image.building",
    "trust/.tmpAb3xYz/targets.json",
];

/// The root directory of a host.
struct Root(TempDir);

impl Root {
    /// Configures a node with these extra keys of `[database]`, in which `DATA` is `node.data_dir`.
    fn new(database: &str) -> Self {
        let root = Self(TempDir::new().unwrap());
        root.write("bin/database");
        root.write(CONFIG);
        let config = format!(
            "[node]\nname = 'db1'\ndata_dir = 'DATA'\ncontrol_socket = '{home}/control'\n\
             [database]\naddress = 'http://127.0.0.1:9090'\ninstall_path = '{home}/bin/database'\n{database}",
            home = root.0.path().display()
        );
        let config = config.replace("DATA", root.path(DATA_DIR).to_str().unwrap());
        fs::write(root.path(CONFIG), config).unwrap();
        root
    }

    fn path(&self, relative: impl AsRef<Path>) -> PathBuf {
        self.0.path().join(relative)
    }

    fn data(&self, relative: &str) -> PathBuf {
        self.path(DATA_DIR).join(relative)
    }

    fn write(&self, path: impl AsRef<Path>) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "the operator's").unwrap();
    }

    fn assert_intact(&self, path: impl AsRef<Path>) {
        let path = self.path(path);
        let text = fs::read_to_string(&path).ok();
        assert_eq!(text.as_deref(), Some("the operator's"), "{path:?}");
    }

    fn try_run(&self, arguments: &str) -> Output {
        let mut command = Command::new(stage::updater());
        command
            .args(arguments.split(' '))
            .args(["--config", CONFIG]);
        command.current_dir(self.0.path()).output().unwrap()
    }

    fn run(&self, arguments: &str) -> String {
        let output = self.try_run(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        words(&output)
    }

    fn leave(&self) -> String {
        self.run("node leave --yes")
    }

    fn purge(&self) -> String {
        let mut postrm = Command::new("sh");
        postrm.args([POSTRM, "purge"]);
        words(&run_checked(postrm.env("DPKG_ROOT", self.0.path())))
    }
}

/// Lists the files and the empty directories below `directory`.
fn leaves(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let found = BTreeSet::from_iter(entries.flat_map(|it| leaves(&it.unwrap().path())));
    if found.is_empty() {
        return BTreeSet::from([directory.to_owned()]);
    }
    found
}

fn assert_keeps_only_foreign_entries(uninstall: fn(&Root) -> String) -> Root {
    let root = Root::new("data_dir = 'DATA/aegis'");
    root.run("cluster init");
    for name in FOREIGN.map(|(file, _)| file).iter().chain(&INTERRUPTED) {
        root.write(root.data(name));
    }
    let printed = uninstall(&root);
    for (file, entry) in FOREIGN {
        root.assert_intact(root.data(file));
        assert_contains(&printed, &[root.data(entry).to_str().unwrap()]);
    }
    let foreign = FOREIGN.map(|(file, _)| root.data(file));
    assert_eq!(leaves(&root.path(DATA_DIR)), foreign.into());
    root
}

#[test]
fn leave_keeps_and_names_foreign_entries() {
    let root = assert_keeps_only_foreign_entries(Root::leave);
    // Only the entries that take the place of the daemon's keep the host from being used again.
    fs::remove_file(root.data("data-checks")).unwrap();
    fs::remove_dir_all(root.data("boot.json")).unwrap();
    root.run("cluster init");
}

#[test]
fn purge_keeps_and_names_foreign_entries() {
    assert_keeps_only_foreign_entries(Root::purge);
}

#[test]
fn purge_keeps_foreign_entries_beside_configurations_and_logs() {
    let root = Root::new("");
    let own = [
        "etc/aegis-updates/admin.token",
        "etc/aegis-updates/database.credentials",
        "etc/aegis-updates/db2.toml",
        "etc/aegis-updates/db2.env",
        "etc/aegis-updates/db2.ecosystem",
        "var/lib/aegis-updates-db2/member.json",
        "var/log/aegis-updates/database.log.1",
        "var/log/aegis-updates/database.log-20260101.gz",
        "var/log/aegis-updates-db2/database.log",
    ];
    let foreign = [
        "etc/aegis-updates/signing.key",
        "etc/aegis-updates/probes.env",
        "var/lib/aegis-updates-db2/kv_store.json",
        "var/log/aegis-updates-db2/audit.log",
    ];
    own.iter().chain(&foreign).for_each(|it| root.write(it));
    let printed = root.purge();
    assert_contains(&printed, &foreign);
    let remaining = ["etc", "var"].map(|it| leaves(&root.path(it)));
    let remaining = BTreeSet::from_iter(remaining.into_iter().flatten());
    assert_eq!(remaining, foreign.map(|it| root.path(it)).into());
}

#[test]
fn purge_keeps_every_export_and_its_key() {
    let root = Root::new("");
    let key = "var/lib/.aegis-updates-keys/aegis-updates.key";
    let exports = [
        "var/lib/aegis-updates/data-checks/carried.json",
        "var/lib/aegis-updates/data-checks/replaced-secrets.json",
        "var/lib/aegis-updates-db2/data-checks/stopped.json",
    ];
    let others = [
        key,
        "etc/aegis-updates/db2.toml",
        "var/lib/aegis-updates/data-checks/state.json",
    ];
    exports.iter().chain(&others).for_each(|it| root.write(it));
    let printed = root.purge();
    let mut remaining = leaves(&root.path("var/lib"));
    root.purge();
    assert_eq!(leaves(&root.path("var/lib")), remaining);

    assert!(remaining.remove(&root.path(key)));
    assert_contains(&printed, &["var/lib/.aegis-updates-keys"]);
    assert_eq!(remaining.len(), exports.len(), "{remaining:?}");
    for path in &remaining {
        root.assert_intact(path);
        assert_contains(&printed, &[path.to_str().unwrap()]);
    }
    // A later installation must not find them.
    assert!(exports.iter().all(|it| !root.path(it).exists()));
}

/// A store that survived behind its link would keep the host from joining again.
#[test]
fn linked_directories_are_emptied_and_their_links_kept() {
    for uninstall in [Root::leave, Root::purge] {
        let root = Root::new("");
        root.write("volume/notes.txt");
        root.write("fast/notes.txt");
        fs::create_dir_all(root.path("var/lib")).unwrap();
        symlink(root.path("volume"), root.path(DATA_DIR)).unwrap();
        symlink(root.path("fast"), root.data("raft")).unwrap();
        root.run("cluster init");
        root.write("fast/db/CURRENT");
        uninstall(&root);
        let foreign = ["notes.txt", "raft/notes.txt"].map(|it| root.data(it));
        assert_eq!(leaves(&root.path(DATA_DIR)), foreign.into());
    }
}

#[test]
fn leave_keeps_configured_paths_that_have_our_names() {
    let root = Root::new("data_dir = 'DATA/backups'\nca_file = 'DATA/database-ca.pem'");
    root.write(root.data("database-ca.pem"));
    root.run("cluster init");
    assert_contains(&root.leave(), &["/backups", "/database-ca.pem"]);
    let configured = ["backups", "database-ca.pem"].map(|it| root.data(it));
    assert_eq!(leaves(&root.path(DATA_DIR)), configured.into());
}

#[test]
fn leave_keeps_a_control_socket_path_that_is_no_socket() {
    for file in ["control", "control/kv_store.json"] {
        let root = Root::new("");
        root.write(file);
        root.run("cluster init");
        root.leave();
        root.assert_intact(file);
        assert!(!root.path(DATA_DIR).exists());
    }
}

/// Stored format 1 had a directory of that name, which the migration deletes.
#[test]
fn foreign_directory_named_resident_is_not_migrated() {
    let root = Root::new("");
    let file = root.data("resident/kv_store.json");
    root.write(&file);
    root.run("cluster init");
    root.assert_intact(&file);
}

#[test]
fn first_use_refuses_to_overwrite_a_file_that_has_our_name() {
    for name in ["tls/ca.key", "boot.json"] {
        let root = Root::new("");
        root.write(root.data(name));
        // A refusal must not make the directory count as used.
        for command in ["serve", "cluster init", "cluster init"] {
            let refused = root.try_run(command);
            assert!(!refused.status.success(), "{refused:?}");
            assert_contains(&words(&refused), &[name, "would be overwritten"]);
        }
        root.assert_intact(root.data(name));
    }
}

#[test]
fn init_imports_a_ca_from_its_own_directory() {
    let (source, root) = (Root::new(""), Root::new(""));
    source.run("cluster init");
    fs::create_dir_all(root.data("tls")).unwrap();
    for name in ["tls/ca.pem", "tls/ca.key"] {
        fs::copy(source.data(name), root.data(name)).unwrap();
    }
    root.run(&format!(
        "cluster init --ca-certificate {DATA_DIR}/tls/ca.pem --ca-key {DATA_DIR}/tls/ca.key"
    ));
    let certificate = |host: &Root| fs::read(host.data("tls/ca.pem")).unwrap();
    assert_eq!(certificate(&root), certificate(&source));
}
