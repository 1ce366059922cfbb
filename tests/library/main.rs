//! Tests the library through its public API, as an outside crate uses it.
//!
//! The `.txt` files hold the published examples that the orchestrator and maintenance APIs are
//! compatible with. The tests here check that the compiled copies match them.

mod binary;
mod failover;
mod lifecycle;
mod live_cluster;
mod maintenance;
mod offline;
mod plan_options;
mod public_items;
mod rollouts;
mod snapshot_approvals;

use std::error::Error;

const ORCHESTRATOR_GUIDE: &str = include_str!("orchestrator_guide.txt");
const EXAMPLE: &str = include_str!("example.txt");
/// The example with its string literals replaced by variables. `live_cluster` runs it.
const WITH_OTHER_LITERALS: &str = include_str!("with_other_literals.txt");
/// The variables that replace the example's string literals, in order.
const LITERALS: [&str; 11] = [
    "binary",
    "data_dir",
    "version",
    "url",
    "sha256",
    "first.node_id",
    "first.name",
    "first.address",
    "second.node_id",
    "second.name",
    "second.address",
];

/// Runs the orchestrator example exactly as published.
#[allow(unused_variables)]
async fn run_published_example() -> Result<(), Box<dyn Error>> {
    include!("example.txt");
    Ok(())
}

/// Extracts the example from the guide and wraps it in braces.
fn extract_example() -> String {
    // The example runs from its first import to the guide's next heading.
    let start = ORCHESTRATOR_GUIDE
        .find("use aegis_updates::orchestrator")
        .expect("the guide contains the example");
    let end = ORCHESTRATOR_GUIDE
        .find("API Endpoints")
        .expect("the example ends");
    format!("{{\n{}\n}}\n", ORCHESTRATOR_GUIDE[start..end].trim_end())
}

#[test]
fn orchestrator_example_matches_the_guide() {
    assert_eq!(EXAMPLE, extract_example());
}

#[test]
fn maintenance_examples_match_the_guide() {
    let strip_whitespace = |text: &str| text.split_whitespace().collect::<String>();
    let compiled = strip_whitespace(include_str!("maintenance.rs"));
    // Split the guide into its 13 functions. Each must appear in `maintenance.rs`.
    let document = include_str!("maintenance_guide.txt").replace("\nasync fn ", "\nfn ");
    let functions: Vec<&str> = document.split("\nfn ").collect();
    assert_eq!(functions.len(), 13);
    for function in functions {
        // rustfmt adds a trailing comma when it wraps a call.
        let function = strip_whitespace(function).replace(",)", ")");
        assert!(
            compiled.replace(",)", ")").contains(&function),
            "{function}"
        );
    }
}

#[test]
fn live_example_differs_only_in_string_literals() {
    let extracted = extract_example();
    // The parts alternate between code and the contents of a string literal.
    let parts: Vec<&str> = extracted.split('"').collect();
    assert_eq!(
        parts.len(),
        2 * LITERALS.len() + 1,
        "each literal has two quotes"
    );
    let mut replaced = String::new();
    for (number, text) in parts.iter().step_by(2).enumerate() {
        replaced.push_str(text);
        if let Some(name) = LITERALS.get(number) {
            replaced.push_str("literal.");
            replaced.push_str(name);
        }
    }
    assert_eq!(WITH_OTHER_LITERALS, replaced);
}

#[tokio::test]
async fn published_example_fails_on_its_placeholder_digest() {
    let error = run_published_example()
        .await
        .expect_err("`sha256hash...` is not a digest");
    let error = error
        .downcast::<aegis_updates::orchestrator::Error>()
        .expect("the library's own error");
    assert_eq!(error.code, "malformed_sha256");
}
