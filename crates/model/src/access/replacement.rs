//! The record and the signed statement for replacing a cluster administrator. Approvers each sign
//! the statement on their own machine, so the outgoing administrator does not take part.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// An administrator replacement that the approvers have signed and that takes effect at a later
/// identity epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = AdminReplacement)]
pub struct Replacement {
    /// The token ID of the administrator who is being replaced.
    pub old: String,
    /// The token ID of the new administrator.
    pub new: String,
    /// The identity epoch at which the old administrator's token stops working.
    pub epoch: u64,
    /// When the replacement was submitted, in Unix milliseconds.
    pub wall_ms: u64,
}

/// Returns the text that an approver signs. `earlier_replacements` counts the replacements so far,
/// so a signature becomes invalid once another is submitted. `at_epoch` is the requested identity
/// epoch, if there is one.
pub fn statement(
    cluster: &str,
    old: &str,
    new: &str,
    earlier_replacements: u64,
    at_epoch: Option<u64>,
) -> String {
    let epoch_line = at_epoch.map_or_else(String::new, |epoch| format!("at epoch {epoch}\n"));
    format!(
        "aegis-updates: I replace an administrator\ncluster {cluster}\nold {old}\nnew {new}\nreplaced before {earlier_replacements}\n{epoch_line}"
    )
}
