//! Checks that the diagrams in `docs/internals/state-machines.md` match the transition tables in
//! the code.

use aegis_updates_cluster::state_machine::scope_status;
use aegis_updates_model::plans::{plan, progress};

/// Transitions as `(from, event, to)`.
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
fn state_diagrams_match_transition_tables() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/docs/internals/state-machines.md"
    );
    let text = std::fs::read_to_string(path).expect("state-machines.md should be readable");
    for (name, edges) in [
        ("plan", plan::EDGES),
        ("node", progress::EDGES),
        ("scope", scope_status::EDGES),
        // The combinations of a scope's status fields. A scope is a named group of nodes.
        ("combined scope status", scope_status::PRODUCT),
    ] {
        let expected = diagram(edges);
        assert!(
            text.contains(&expected),
            "the {name} diagram in state-machines.md is missing or out of date; expected:\n{expected}"
        );
    }
}
