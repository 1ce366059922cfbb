//! The warnings about a database handover that an operator sees before and after a plan.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::shell::shell_quote;
use aegis_updates_model::fleet::handover::{Handover, Standing};
use aegis_updates_model::fleet::view::{ClusterView, Host};

use super::remedy::Remedy;
use super::wait::{Wait, WaitKind};
use crate::decision::handover::{reports, returning_leader};
use crate::state_machine::state::State;

/// The code of the wait for a hand-back that is in progress.
pub const HAND_BACK_CODE: &str = "database_hand_back";

/// Returns the warning for a plan that disrupts `name`, if that node would have to hand over.
pub fn announcement(
    state: &State,
    view: &ClusterView,
    name: &NodeName,
    is_hard_fork: bool,
) -> Option<String> {
    // The plan starts after a pending hand-back.
    let returning = returning_leader(state, view);
    let will_lead = |host: &&Host| returning.map_or_else(|| host.leads_database(), |it| it == name);
    let host = view.hosts.get(name).filter(will_lead)?;
    let handover = host.fresh_sample()?.group()?.handover.as_ref()?;
    let consequence = if handover.is_alone {
        "this cluster has no other node to hand over to, so if it restarts, any replicas also lose whatever it has not saved; join their hosts first"
    } else if is_hard_fork {
        "a hard fork restarts it without a handover, so its replicas also lose whatever it has not saved"
    } else if returning.is_some() || (handover.hands_back && handover.standing == Standing::Leader)
    {
        "writes move to a replica when it is drained, and move back just after the plan ends; clients that know only its address cannot write meanwhile"
    } else {
        "writes move to a replica when it is drained, and this plan does not move them back; clients that know only its address can then no longer write"
    };
    Some(format!("{name} is the database's primary: {consequence}"))
}

pub(super) fn hand_back_wait(name: &NodeName) -> Wait {
    let detail = format!("{name} is becoming the database's primary again");
    Wait::transient(HAND_BACK_CODE, name, detail)
}

/// Returns the unfinished and failed transfers. An active plan reports a pending hand-back itself.
pub(super) fn waits(state: &State, view: &ClusterView) -> Vec<Wait> {
    let failures = reports(view).filter_map(|(name, handover)| failure(view, name, handover));
    let pending = returning_leader(state, view).filter(|_| state.active_plan().is_none());
    failures.chain(pending.map(hand_back_wait)).collect()
}

/// Reports a group in which every database is healthy, but none leads or replicates. A member that
/// is caught up implies a leader, which may have no daemon or be newer than the samples.
pub(crate) fn missing_leader(state: &State, view: &ClusterView) -> Option<Wait> {
    let is_orphaned = |name: &NodeName| {
        let sample = view.fresh_sample(name).filter(|it| it.healthy);
        let replication = sample.and_then(|it| it.replication.as_ref());
        replication.is_some_and(|it| !it.is_leader && it.caught_up.is_err())
    };
    let detail = "the database has no primary: no node reports that it leads or is caught up. Do not restart \
                  any database. Unless a member without a daemon leads, use the database's own tools to promote \
                  the member with the highest replication offset, make the others follow it, and save every role";
    (reports(view).any(|(_, it)| !it.is_alone) && state.nodes.keys().all(is_orphaned))
        .then(|| Wait::new(WaitKind::NeedsPerson, "database_no_leader", None, detail))
}

fn failure(view: &ClusterView, name: &NodeName, handover: &Handover) -> Option<Wait> {
    if let Some(why) = &handover.stuck {
        let detail = format!(
            "a handover that {name} started has not finished, so the database may refuse writes: {why}"
        );
        return Some(Wait::needs_operator("database_handover", name, detail));
    }
    let Standing::Displaced { why } = &handover.standing else {
        return None;
    };
    let leader = view.hosts.iter().find(|(_, host)| host.leads_database());
    if leader.is_some_and(|(it, _)| it == name) {
        return None;
    }
    let leader = leader.map_or("no known node", |(name, _)| name.as_str());
    let detail = format!(
        "{name} did not become the database's primary again, and writes go to {leader}: {why}"
    );
    Some(
        Wait::needs_operator("database_leader_moved", name, detail)
            .suggest(
                "to try again after removing the cause",
                Remedy::restart(&[name.as_str()]),
            )
            .help(
                format!("on {name}, to keep the current primary"),
                format!("rm {}", shell_quote(&handover.file)),
            ),
    )
}
