//! The advice for a cluster that has no quorum.

use aegis_updates_model::base::text::format_names;

use super::daemon_unit::{UnitAction, has_shared_host, shares_host};
use super::wait::{Wait, WaitKind};
use crate::state_machine::state::State;

/// `unreachable` lists the voters that did not respond, and `why` is the error from one voter.
pub fn no_quorum(state: &State, unreachable: &[&str], why: Option<&str>) -> Wait {
    let detail = if unreachable.is_empty() {
        "all voters are reachable, but no leader has been elected yet".to_owned()
    } else {
        let why = why.map_or_else(String::new, |why| format!(" ({why})"));
        format!("no response from {}{why}", format_names(unreachable))
    };
    let mut wait = Wait::new(WaitKind::Offer, "no_quorum", None, detail)
        .then("plans continue when a majority of the voters is reachable");
    let mut recover = "aegis-updates cluster recover".to_owned();
    if has_shared_host(state) {
        recover += " --config /etc/aegis-updates/SURVIVOR.toml";
        for name in unreachable {
            let mut start = UnitAction::Start.command().to_owned();
            if shares_host(state, name) {
                start += &format!("@{name}");
            }
            wait = wait.help(format!("on the host of {name}"), start);
        }
    } else {
        wait = wait.help_unit("on each unreachable host", UnitAction::Start);
    }
    wait.help(
        "if their addresses changed, once per node",
        "aegis-updates cluster moved NODE HOST:PORT",
    )
    .help(
        "only if most voters are permanently lost, and no other host has a quorum",
        recover,
    )
}
