//! Checks that no test reports itself as skipped, because Cargo would count it as passed.

use crate::{files, read};

#[test]
fn no_test_skips_itself() {
    let sources = ["crates", "raft", "src", "tests", "xtask"]
        .into_iter()
        .flat_map(files);
    let skipping: Vec<_> = sources
        .filter(|path| path.extension().is_some_and(|it| it == "rs"))
        .filter(|path| {
            let text = read(path);
            let mut calls = text.split("println!(").skip(1);
            calls.any(|call| call.trim_start().starts_with("\"skipp"))
        })
        .collect();
    assert!(
        skipping.is_empty(),
        "use #[ignore] with a reason in {skipping:?}"
    );
}
