//! Loads the configuration files that a released `adopt --set-up` wrote for Aegis under PM2. The
//! `migration` tests of the host crate load the other files of that fixture.

use std::fs::File;
use std::io;

use aegis_updates::config::load;
use ruzstd::decoding::StreamingDecoder;

use crate::fixture::Fixture;
use crate::table;

/// The loader rejects an unknown key, so it cannot drop one.
#[test]
fn released_configurations_load() {
    for fixture in table::ALL.iter().filter(|it| it.has_host_files) {
        assert_configurations_load(fixture);
    }
}

fn assert_configurations_load(fixture: &Fixture) {
    let file = File::open(fixture.host_archive()).unwrap();
    let mut archive = tar::Archive::new(StreamingDecoder::new(file).unwrap());
    let mut nodes = Vec::new();
    for entry in archive.entries().unwrap() {
        let entry = entry.unwrap();
        let path = entry.path().unwrap().display().to_string();
        if path.ends_with(".toml") {
            let text = io::read_to_string(entry).unwrap();
            let config = load::parse(&text, &path, std::iter::empty()).unwrap();
            assert!(config.database.shared_path.is_some(), "{path}");
            nodes.push(config.node.name.to_string());
        }
    }
    assert_eq!(
        nodes,
        ["axonml", "dashboard", "nexusscribe"],
        "{}",
        fixture.name
    );
}
