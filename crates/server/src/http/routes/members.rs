//! Routes that list the Raft members and let an administrator change the membership.

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::cluster::{Member, MemberAddressRequest, Members, ReplaceMemberRequest};
use aegis_updates_cluster::state_machine::commands::InheritNode;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::base::ids::NodeName;

use crate::control::service::MembershipAction;
use crate::http::call::{Call, node_name};
use crate::http::error::Problem;
use crate::http::error_kind::Kind;
use crate::http::route::routes;

routes! {
    GET "/cluster/members" Viewer "List members" list;
    POST "/cluster/replacements" Admin "Replace one member with another" replace;
    DELETE "/cluster/members/{node}" Admin "Remove a member" remove;
    POST "/cluster/members/{node}/address" Admin "Update the address that this member uses to reach another member" set_address;
    POST "/cluster/members/{node}/promote" Admin "Promote a learner to voter" promote;
    POST "/cluster/members/{node}/demote" Admin "Demote a voter to learner" demote;
}

async fn list(call: Call) -> Result<Members, Problem> {
    let state_read = call.read().await?;
    let state = &state_read.state;
    let leader = call.api.core.consensus().leader;
    let hosts = call.hosts().await;
    let nodes = state.nodes.values();
    Ok(Members {
        members: nodes
            .map(|node| Member::from_node(node, &hosts, leader, state))
            .collect(),
        changing: state.head.membership.is_changing(),
        version: state.head.version,
        stale_ms: state_read.stale_ms,
    })
}

/// Tells this member another member's new address. It needs no leader, because it is how a cluster
/// regains one after every host's address has changed.
async fn set_address(call: Call, body: MemberAddressRequest) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    call.api.core.set_peer_address(&node, &body.peer)?;
    Ok(WriteOutcome { changed: true })
}

/// Promotes the new member before removing the old one, so that the cluster is not a voter short in
/// between. The removal is checked first, so that a refusal changes nothing. A retry continues where the last attempt stopped.
async fn replace(call: Call, body: ReplaceMemberRequest) -> Result<WriteOutcome, Problem> {
    let (old, new) = (node_name(&body.old)?, node_name(&body.new)?);
    if old == new {
        return Err(Kind::DuplicateNodes.problem(format!("{old} cannot replace itself")));
    }
    let state_read = call.read().await?;
    let (state, voters) = (&state_read.state, &state_read.state.head.membership.voters);
    let is_voter = |name| Ok::<_, Refusal>(voters.contains(&state.node(name)?.member));
    let is_below_voter_limit = state.head.cluster.as_ref();
    let is_below_voter_limit =
        is_below_voter_limit.is_some_and(|cluster| voters.len() < cluster.settings.voters_max);
    // At the voter limit, skip the promotion. The removal frees a place, and the new member is then
    // promoted automatically.
    let needs_promotion =
        (is_voter(&old)?, is_voter(&new)?) == (true, false) && is_below_voter_limit;
    let promoted = needs_promotion.then(|| new.clone());
    let (core, actor) = (&call.api.core, call.principal.clone());
    core.check_removal(actor, old.clone(), promoted.clone())
        .await?;
    if let Some(promoted) = promoted {
        change(&call, promoted, MembershipAction::Promote).await?;
    }
    let inherit = InheritNode {
        old: old.clone(),
        new,
    };
    call.submit_unkeyed(inherit).await?;
    change(&call, old, MembershipAction::Remove).await
}

async fn remove(call: Call) -> Result<WriteOutcome, Problem> {
    act(call, MembershipAction::Remove).await
}

async fn promote(call: Call) -> Result<WriteOutcome, Problem> {
    act(call, MembershipAction::Promote).await
}

async fn demote(call: Call) -> Result<WriteOutcome, Problem> {
    act(call, MembershipAction::Demote).await
}

async fn act(call: Call, action: MembershipAction) -> Result<WriteOutcome, Problem> {
    let node = call.node()?;
    change(&call, node, action).await
}

async fn change(
    call: &Call,
    node: NodeName,
    action: MembershipAction,
) -> Result<WriteOutcome, Problem> {
    let (core, actor) = (&call.api.core, call.principal.clone());
    let changed = core.change_member(actor, call.reason.clone(), node, action);
    Ok(changed.await?.into())
}
