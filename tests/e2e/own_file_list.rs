//! Checks that the list of the daemon's files, in `deploy/debian/postrm`, keeps up with the source.
//!
//! This finds a new file even if no test makes the daemon write it, but only by a literal name with a
//! usual extension. `node_leave` and `package_lifecycle` find any entry that a roll leaves behind.

use std::fs;
use std::path::Path;

const POSTRM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/debian/postrm");
const EXTENSIONS: [&str; 7] = ["credentials", "json", "key", "lock", "log", "pem", "sock"];
/// The crates that write to `node.data_dir`, or are given a path in it.
const SOURCES: [&str; 8] = [
    "crates/host/src",
    "crates/host-database/src",
    "crates/host-managers/src",
    "crates/host-os/src",
    "crates/host-release/src",
    "crates/server/src",
    "raft/src",
    "src",
];
/// The names of files that are not in `node.data_dir`.
const ELSEWHERE: &str = "
    .aegis-updates-archive.json manifest.json secrets.json shield.json
    .aegis-updates-copy.json .root.json breach_incidents.json consent.json database.credentials
    ecosystem.config.json graph_store.json kv_store.json process.json rbac.json rpc.sock
    settings.json snapshot.json targets.json timestamp.json users.json
";

/// Appends each file name in the string literals below `path`, with its source file. Skips tests.
fn find_names(path: &Path, found: &mut Vec<(String, String)>) {
    if path
        .file_stem()
        .unwrap()
        .to_string_lossy()
        .ends_with("tests")
    {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            find_names(&entry.unwrap().path(), found);
        }
    } else if path.extension().is_some_and(|it| it == "rs") {
        let text = fs::read_to_string(path).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let names = product.split('"').filter(|it| is_file_name(it));
        found.extend(names.map(|it| (it.to_owned(), path.display().to_string())));
    }
}

fn is_file_name(text: &str) -> bool {
    let is_word = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    text.rsplit_once('.').is_some_and(|(stem, extension)| {
        !stem.is_empty() && stem.chars().all(is_word) && EXTENSIONS.contains(&extension)
    })
}

#[test]
fn every_file_name_in_the_source_is_listed() {
    let mut names = Vec::new();
    for source in SOURCES {
        find_names(
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(source),
            &mut names,
        );
    }
    assert!(names.iter().any(|(name, _)| name == "member.json"));
    let postrm = fs::read_to_string(POSTRM).unwrap();
    let listed = postrm.lines().filter_map(|line| line.rsplit('/').next());
    let known = Vec::from_iter(listed.chain(ELSEWHERE.split_whitespace()));
    names.retain(|(name, _)| !known.contains(&name.as_str()));
    assert!(
        names.is_empty(),
        "`node leave` and a purge would keep these files. Add each to OWN_FILES in deploy/debian/postrm, or to \
         ELSEWHERE if it is not in node.data_dir: {names:#?}"
    );
}
