//! Reports that automatic rolls wait after the restore of an older backup.

use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::releases::repository::Repository;

use super::wait::{Wait, WaitKind};
use crate::state_machine::attempts::{POLICY_UNCONFIRMED, unconfirmed_policy};
use crate::state_machine::state::State;

pub(super) fn wait(state: &State) -> Option<Wait> {
    let detail = unconfirmed_policy(state)?.to_string();
    let confirm = confirm_command(state.repositories.get(&())?)?;
    let wait = Wait::new(WaitKind::Offer, POLICY_UNCONFIRMED, None, detail)
        .help(
            "first, for each release that must not be rolled",
            "aegis-updates release quarantine VERSION --reason REASON",
        )
        .help("to resume automatic rolls", confirm);
    Some(wait)
}

/// Returns the command that repeats the repository's window, or `None` if it has none.
pub fn confirm_command(repository: &Repository) -> Option<String> {
    let window = shell_quote(&repository.window.as_ref()?.to_string());
    Some(format!("aegis-updates policy set --window {window}"))
}
