//! The advice for a cluster that has no quorum.

use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Kind;

use super::daemon_unit::{UnitAction, has_shared_host, shares_host};
use super::wait::{Wait, WaitKind};
use crate::state_machine::quorum_loss::rolls_back_after_loss;
use crate::state_machine::state::State;

/// What an outage that exceeds the grace period does to an active plan.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Continues,
    StaysPaused,
    Pauses,
    RollsBack,
    /// An earlier outage has scheduled the rollback.
    RollbackIsDue,
}

impl Effect {
    fn of(plan: &Plan) -> Self {
        match plan.status {
            Status::Paused { .. } => Self::StaysPaused,
            Status::InProgress if plan.kind == Kind::Drain => Self::Continues,
            Status::InProgress if plan.rollback_notice_until_run_ms.is_some() => {
                Self::RollbackIsDue
            }
            Status::InProgress if rolls_back_after_loss(plan) => Self::RollsBack,
            Status::InProgress => Self::Pauses,
            _ => Self::Continues,
        }
    }
}

/// Adds what happens to `plans` when the quorum returns, and how to prevent a rollback.
fn add_outlook(mut wait: Wait, state: &State, plans: &[&Plan]) -> Wait {
    let cluster = state.head.cluster.as_ref();
    let grace = format_duration(cluster.map_or(0, |it| it.settings.quorum_loss_grace_ms));
    let mut outcomes = Vec::new();
    let mut condition = String::new();
    for plan in plans {
        let id = plan.id;
        let effect = Effect::of(plan);
        let outcome = match effect {
            Effect::Continues => "continues",
            Effect::StaysPaused => "stays paused",
            Effect::Pauses => "pauses",
            Effect::RollsBack | Effect::RollbackIsDue => "is rolled back",
        };
        outcomes.push(format!("plan {id} {outcome}"));
        if matches!(effect, Effect::Pauses | Effect::RollsBack) {
            condition = format!(", unless the outage lasts under {grace}");
        }
        if matches!(effect, Effect::RollsBack | Effect::RollbackIsDue) {
            wait = wait.help(
                format!("to pause {id} instead, start this before you restore the quorum"),
                format!("until aegis-updates plan pause {id}; do sleep 1; done"),
            );
        }
    }
    let outcomes = match outcomes.is_empty() {
        true => "plans can start".to_owned(),
        false => outcomes.join(" and "),
    };
    wait.then(format!(
        "{outcomes} when a majority of the voters is reachable{condition}"
    ))
}

/// Explains what `plan` waits for on a member that knows of no leader.
pub fn no_leader(state: &State, plan: &Plan, code: &str, why: &str) -> Wait {
    let detail = format!("no leader is available: {why}");
    let wait = Wait::new(WaitKind::Passing, code, None, detail);
    add_outlook(wait, state, &[plan]).help_unit("on each unreachable host", UnitAction::Start)
}

/// `unreachable` lists the voters that did not respond, and `why` is the error from one voter.
pub fn no_quorum(state: &State, unreachable: &[&str], why: Option<&str>) -> Wait {
    let detail = if unreachable.is_empty() {
        "all voters are reachable, but no leader has been elected yet".to_owned()
    } else {
        let why = why.map_or_else(String::new, |why| format!(" ({why})"));
        format!("no response from {}{why}", format_names(unreachable))
    };
    let wait = Wait::new(WaitKind::Offer, "no_quorum", None, detail);
    let mut wait = add_outlook(wait, state, &Vec::from_iter(state.active_plans()));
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
