//! Routes for scopes. A scope is a named group of nodes that is updated separately and can have its
//! own approvers.

use std::pin::pin;

use aegis_updates_api::Done;
use aegis_updates_api::member::Reading;
use aegis_updates_api::plans::{Approve, PlanWritten};
use aegis_updates_api::scopes::{KeepScope, Partitions, Scope, Scopes, ShownScope};
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::scopes;
use aegis_updates_core::state_machine::commands;
use aegis_updates_core::state_machine::commands::{DropScope, RollBackPlan};
use aegis_updates_core::state_machine::refusal::Refusal;
use futures_util::TryStreamExt as _;

use super::export::pages;
use super::steering::{act, approve_plan};
use crate::http::call::{Call, node_name};
use crate::http::error::Problem;
use crate::http::kind::Kind;
use crate::http::parameters::READ;
use crate::http::route::routes;

routes! {
    GET "/scopes" Viewer "List scopes with their nodes, versions and approvers" list, query(READ);
    GET "/scopes/{scope}" Viewer "Get a scope" show;
    PUT "/scopes/{scope}" Admin "Create or replace a scope" keep;
    DELETE "/scopes/{scope}" Admin "Remove a scope" remove;
    POST "/scopes/{scope}/approvals" Approver "Approve the scope's only pending update" approve;
    POST "/scopes/{scope}/rollback" Operator "Roll back the scope's latest update" rollback;
    GET "/scopes/{scope}/partitions" Viewer "List the hosts that were unreachable during the scope's latest update" partitions;
}

async fn list(call: Call) -> Result<Scopes, Problem> {
    let reading = call.read().await?;
    let state = &reading.state;
    let scopes = state.scopes.values();
    Ok(Scopes {
        scopes: scopes.map(|scope| Scope::of(scope, state)).collect(),
        stale_ms: reading.stale_ms,
    })
}

async fn found(call: &Call) -> Result<(Scope, Reading), Problem> {
    let scope = node_name(call.param("scope"))?;
    let reading = call.read().await?;
    let found = reading.state.scopes.get(&scope);
    let found = found.ok_or(Refusal::UnknownScope { scope })?;
    Ok((Scope::of(found, &reading.state), reading))
}

async fn show(call: Call) -> Result<ShownScope, Problem> {
    let (scope, Reading { stale_ms, .. }) = found(&call).await?;
    Ok(ShownScope { scope, stale_ms })
}

async fn approve(call: Call, body: Approve) -> Result<PlanWritten, Problem> {
    let plan = found(&call).await?.0.to_approve();
    let plan = plan.map_err(|why| Kind::NoPlanMeant.problem(why))?;
    approve_plan(&call, plan, body).await
}

async fn rollback(call: Call) -> Result<PlanWritten, Problem> {
    let (scope, Reading { state, .. }) = found(&call).await?;
    let unmeant = |why| Kind::NoPlanMeant.problem(why);
    let plan = scope.newest_begun().map_err(unmeant)?;
    let nodes = state.plan(plan)?.nodes.keys();
    scope.check_own(plan, nodes).map_err(unmeant)?;
    act(
        &call,
        plan,
        RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        },
    )
    .await
}

async fn partitions(call: Call) -> Result<Partitions, Problem> {
    let (Scope { begun: plan, .. }, Reading { state, .. }) = found(&call).await?;
    let mut records = Vec::new();
    if let Some(id) = plan {
        let first = state.plan(id)?.created_index;
        let mut pages = pin!(pages(&call, first, state.head.journal.last_index));
        while let Some(page) = pages.try_next().await? {
            let meant = page.iter().filter(|record| {
                matches!(record.fact, Fact::CutOff { .. } | Fact::HeardAgain { .. })
                    && record.fact.about().0 == plan
            });
            records.extend(meant.map(|record| (&**record).into()));
        }
    }
    records.reverse();
    Ok(Partitions { plan, records })
}

async fn keep(call: Call, body: KeepScope) -> Result<Done, Problem> {
    let KeepScope {
        nodes,
        approvers,
        rollback,
    } = body;
    let scope = scopes::Scope {
        name: node_name(call.param("scope"))?,
        nodes,
        approvers,
        rollback,
    };
    Ok(call.submit(commands::KeepScope { scope }).await?.into())
}

async fn remove(call: Call) -> Result<Done, Problem> {
    let name = node_name(call.param("scope"))?;
    Ok(call.submit(DropScope { name }).await?.into())
}
