//! Formats the fields of a release that both `release list` and `release show` print.

use serde::Serialize;

use crate::output;

pub(super) fn format_size(size: &u64) -> String {
    output::size(&Some(*size))
}

pub(super) fn names(names: &impl Serialize) -> String {
    match output::cell(names) {
        text if text.is_empty() => "-".to_owned(),
        names => names,
    }
}
