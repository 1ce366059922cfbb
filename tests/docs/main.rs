//! Checks the manual against the product: generated pages are current, printed commands parse, links resolve, and the
//! tutorial runs.
//!
//! To regenerate the reference pages, run these tests with `UPDATE_DOCS=1`.

mod alerts;
mod commands;
mod completions;
mod configuration;
mod layers;
mod links;
mod machine_paths;
mod reference;
mod skipped_tests;
mod state_diagrams;
mod tutorial;

use std::path::{Path, PathBuf};

/// `BEGIN` and `END` enclose the generated part of a page.
const BEGIN: &str =
    "<!-- Generated from the source. To update it, run the `docs` tests with UPDATE_DOCS=1. -->\n";
const END: &str = "<!-- End of the generated part. -->\n";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the file at `path`, or all files below it.
fn files(path: impl AsRef<Path>) -> Vec<PathBuf> {
    let path = root().join(path);
    if !path.is_dir() {
        return vec![path];
    }
    let entries = std::fs::read_dir(path).unwrap();
    let mut paths: Vec<_> = entries
        .flat_map(|entry| files(entry.unwrap().path()))
        .collect();
    paths.sort();
    paths
}

fn markdown_files() -> Vec<PathBuf> {
    let locations = ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "docs"];
    let all = locations.into_iter().flat_map(files);
    all.filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .collect()
}

/// Asserts that the generated part of a page is `generated`, or rewrites it if `UPDATE_DOCS` is set.
fn assert_current(page: &str, generated: &str) {
    let text = read(page);
    let (before, rest) = text.split_once(BEGIN).expect(page);
    let (_, after) = rest.split_once(END).expect(page);
    let expected = format!("{before}{BEGIN}\n{}\n\n{END}{after}", generated.trim());
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(root().join(page), expected).unwrap();
    }
    let difference = text
        .lines()
        .zip(expected.lines())
        .find(|(old, new)| old != new);
    assert!(
        text == expected,
        "{page} is out of date; run with UPDATE_DOCS=1: {difference:#?}"
    );
}

/// Formats a Markdown table.
fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut text = format!("| {} |\n{}|\n", header.join(" | "), "|---".repeat(N));
    for row in rows {
        let cells = row.map(|cell| cell.replace('|', "\\|").replace('\n', " "));
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}
