//! Lists the fixtures. Each row becomes a test that runs `open::check`.

use std::collections::BTreeSet;
use std::fs;

use crate::fixture::{self, Fixture, Log};
use crate::open;

macro_rules! fixtures {
    ($($test:ident: $name:literal, $format:literal, $version:literal, $log:ident, $has_host_files:literal;)*) => {
        pub const ALL: &[Fixture] = &[$(Fixture {
            name: $name,
            format: $format,
            version: $version,
            log: Log::$log,
            has_host_files: $has_host_files,
        }),*];

        $(
            #[test]
            #[ignore = "needs root and libfaketime: cargo xtask test --real"]
            fn $test() {
                open::check(find($name));
            }
        )*
    };
}

// A row is `TEST: NAME, FORMAT, VERSION, LOG, HAS_HOST_FILES;`. `Fixture` describes the columns.
fixtures! {
    release_0_1_first_build_opens: "35a038b9", 1, 1, Purged, false;
    release_0_1_second_build_opens: "4e5226d1", 2, 1, Purged, false;
    release_0_1_third_build_opens: "d02c4980", 2, 2, Purged, false;
    release_0_2_opens: "9b674a50", 2, 3, Purged, false;
    release_0_3_opens: "5f6b0fe0", 2, 4, Purged, false;
    release_0_4_opens: "72ad7d90", 2, 5, Purged, false;
    release_0_5_opens: "033b9599", 2, 6, Purged, true;
    release_0_6_opens: "c7cd51a9", 2, 6, Purged, true;
    release_0_7_opens: "3a508208", 2, 7, Purged, true;
    release_0_7_raised_from_version_3_opens: "3a508208-raised", 2, 7, Whole, false;
}

/// The only release with stored format 1.
pub const FORMAT_1: &str = "35a038b9";
pub const PREVIOUS_RELEASE: &str = "3a508208";

pub fn find(name: &str) -> &'static Fixture {
    ALL.iter().find(|fixture| fixture.name == name).unwrap()
}

#[test]
fn table_lists_every_archive() {
    let with_host_files = ALL.iter().filter(|fixture| fixture.has_host_files);
    let hosts = with_host_files.map(Fixture::host_archive);
    let listed = BTreeSet::from_iter(ALL.iter().map(Fixture::archive).chain(hosts));
    let entries = fs::read_dir(fixture::DIRECTORY).unwrap();
    let found = BTreeSet::from_iter(entries.map(|entry| entry.unwrap().path()));
    let unmatched = Vec::from_iter(found.symmetric_difference(&listed));
    assert!(unmatched.is_empty(), "unlisted or missing: {unmatched:?}");
}
