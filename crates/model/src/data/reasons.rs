//! What the data checks tell an operator. The checks keep a restart or a rollback from losing the
//! database's data.
//!
//! | Type | Meaning |
//! |---|---|
//! | `Objection` | Why the checks refuse a restart, or keep a restarted node out of rotation |
//! | `Consent` | The `--accept-loss` option that would overrule a refusal |
//! | `Finding` | Something that the checks did or noticed, without refusing |

mod consent;
mod finding;
mod objection;

pub use self::consent::Consent;
pub use self::finding::Finding;
pub use self::objection::{Action, Objection, does_not_start};

/// Text that two messages share. It is an `Objection`, unless the operator has accepted the loss of the
/// peers' replicated writes. It is then only a `Finding`.
const WRITES_NOT_STORED: &str =
    "this host cannot store replicated writes while the database is down";

/// Joins the texts of `parts`, for a message.
fn join<T: ToString>(parts: impl IntoIterator<Item = T>, separator: &str) -> String {
    let parts: Vec<String> = parts.into_iter().map(|part| part.to_string()).collect();
    parts.join(separator)
}
