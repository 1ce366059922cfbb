//! Formats the cluster's decision on whether to roll a signed release automatically.

use aegis_updates_api::releases::{Activation, ActivationDecision, ActivationReason};

use crate::output;
use crate::output::wrap::wrapped;

/// Formats whether a release would be rolled automatically, followed by a list of the reasons.
pub(crate) fn format_activation(activation: &Activation) -> String {
    let decision_label = match activation.decision {
        ActivationDecision::Allow => "now",
        ActivationDecision::Defer => "later",
        ActivationDecision::Deny => "no",
    };
    with_reasons(decision_label, &activation.reasons)
}

pub(crate) fn with_reasons(heading: &str, reasons: &[ActivationReason]) -> String {
    let lines = reasons
        .iter()
        .flat_map(|reason| wrapped(&format!("- {}", reason.detail), output::FIELD_WIDTH, "  "));
    lines.fold(heading.to_owned(), |text, line| text + "\n" + &line)
}
