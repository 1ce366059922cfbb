//! Recovers causes from text that has no typed cause beside it.
//!
//! Such text comes from the state and the journal, whose stored form is fixed, or from a host's
//! report. New code carries a type instead of adding to this module.

use crate::plans::review::REVIEW_PAUSE;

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
