//! Reads the commands of the HTTP API reference, so that tests run what a reader would type.

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/http-api.md");

/// Returns the shell blocks between `heading` and the next heading.
pub fn commands(heading: &str) -> String {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (_, rest) = page.split_once(&format!("## {heading}\n")).expect(heading);
    let section = rest.split("\n##").next().unwrap();
    let blocks = section.split("```").skip(1).step_by(2);
    let commands: String = blocks
        .filter_map(|block| block.strip_prefix("sh\n"))
        .collect();
    assert!(!commands.is_empty(), "no commands under {heading}");
    commands
}
