//! Golden tests: the diagrams in docs/internals/state-machines.md match the transition tables, and the encodings of
//! log entries and rows are unchanged.

#[path = "golden/encodings.rs"]
mod encodings;

use aegis_updates::machine::standing;
use aegis_updates::plans::{plan, progress};

type Edges = [(&'static str, &'static str, &'static str)];

fn diagram(edges: &Edges) -> String {
    let lines = edges
        .iter()
        .map(|(from, event, to)| format!("    {from} --> {to}: {event}\n"));
    format!(
        "```mermaid\nstateDiagram-v2\n{}```\n",
        lines.collect::<String>()
    )
}

#[test]
fn architecture_shows_the_machines_as_they_are() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/docs/internals/state-machines.md"
    );
    let text = std::fs::read_to_string(path).expect("state-machines.md is read");
    for (name, edges) in [
        ("plan", plan::EDGES),
        ("node", progress::EDGES),
        ("scope", standing::EDGES),
        ("standing", standing::PRODUCT),
    ] {
        let drawn = diagram(edges);
        assert!(
            text.contains(&drawn),
            "state-machines.md lacks the {name}'s machine; put this there:\n{drawn}"
        );
    }
}
