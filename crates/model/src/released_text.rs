//! Recovers causes from text that has no typed cause beside it.
//!
//! Such text comes from the state and the journal, whose stored form is fixed, or from a host's
//! report. New code carries a type instead of adding to this module.

use std::ops::Range;

use crate::plans::review::REVIEW_PAUSE;

/// Returns whether a host's `Remarks::problem` only advises a downgrade of other nodes.
pub fn advises_downgrade(problem: &str) -> bool {
    problem.contains("would undo this node's rollback. To change it back, run")
}

/// Returns the sentence for a plan's detail that is stored as a code, and any other detail as it is.
pub fn explain_code(detail: &str) -> String {
    if detail == REVIEW_PAUSE {
        return "the rehearsal found a risk that needs a review".to_owned();
    }
    let node = detail.strip_prefix("data_lost (");
    match node.and_then(|rest| rest.strip_suffix(')')) {
        Some(node) => format!("a loss of data was reported on {node}"),
        None => detail.to_owned(),
    }
}

/// Returns the failing check in a host's `Remarks::problem`, without its cause.
pub fn failing_check(problem: &str) -> &str {
    problem.split_once(": ").map_or(problem, |(check, _)| check)
}

/// Returns whether a message embeds the stored `cause`.
pub fn has_cause(message: &str, cause: &str) -> bool {
    message.contains(cause)
}

/// Removes the cause from a message, if the plan's stored detail has it too.
pub fn without_shared_cause<'a>(message: &'a str, plan_detail: &str) -> &'a str {
    match message.split_once(": ") {
        Some((subject, cause)) if has_cause(plan_detail, cause) => subject,
        _ => message,
    }
}

/// Finds the first run of clauses of at least `min_length` bytes that a `known` message has too. The
/// first clause names the subject, and never counts. The state and the journal store a node's failure
/// inside other messages, without marking it.
pub fn repeated_cause(message: &str, known: &[String], min_length: usize) -> Option<Range<usize>> {
    let mut ends = separators(message, &["; ", " (for "]);
    ends.push(message.len());
    let starts = separators(message, &[": ", "; "]).into_iter();
    starts.map(|at| at + ": ".len()).find_map(|start| {
        let is_known = |end: usize| {
            end >= start + min_length && known.iter().any(|it| has_cause(it, &message[start..end]))
        };
        let end = ends.iter().rfind(|end| is_known(**end))?;
        Some(start..*end)
    })
}

/// Returns the offsets of `patterns` outside commands and quoted logs.
fn separators(message: &str, patterns: &[&str]) -> Vec<usize> {
    let mut closing = None;
    let mut offsets = Vec::new();
    for (at, character) in message.char_indices() {
        match character {
            _ if closing.is_some() => closing = closing.filter(|it| *it != character),
            '`' => closing = Some('`'),
            '«' => closing = Some('»'),
            _ if message[at..].starts_with(": «") => {}
            _ if patterns.iter().any(|it| message[at..].starts_with(it)) => offsets.push(at),
            _ => {}
        }
    }
    offsets
}
