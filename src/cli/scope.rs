//! Scopes: groups of nodes that are rolled on their own.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Subcommand;

use super::args::Format;
use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::roll::{self, RollArgs};
use super::say::note;
use super::{Done, Session, approval, journal, records, rollback};
use crate::api;
use crate::api::plans::ShownPlan;
use crate::api::scopes::{KeepScope, Scope, Scopes, ShownScope};
use crate::base::ids::{NodeName, PlanId};
use crate::base::text::few;
use crate::scopes::RollbackPreference;

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Groups of nodes that are rolled on their own
    #[command(subcommand)]
    Scope(ScopeVerb),
}

#[derive(Debug, Subcommand)]
pub enum ScopeVerb {
    /// All of them, with what runs there
    List,
    /// One of them, and how its newest update stands
    Show { name: NodeName },
    /// Say which nodes belong together; `roll VERSION --scope NAME` rolls them alone
    Set {
        name: NodeName,
        #[arg(long, required = true, value_delimiter = ',')]
        nodes: Vec<NodeName>,
        /// Who must approve what is rolled there, each of them: ids of tokens with a key
        #[arg(long, value_delimiter = ',')]
        approvers: Vec<String>,
        /// Who takes back a release that fails there, or is revoked; where absent, each plan says it
        #[arg(long)]
        rollback: Option<RollbackPreference>,
    },
    /// Roll a release to its nodes; `--in-flight` says what becomes of the work that clients have under way
    #[command(mut_arg("in_flight", |flag| flag.hide(false)))]
    #[command(mut_arg("nodes", |flag| flag.hide(true).conflicts_with("name")))]
    #[command(mut_arg("scope", |flag| flag.hide(true).conflicts_with("name")))]
    Cutover {
        name: NodeName,
        #[command(flatten)]
        roll: Box<RollArgs>,
    },
    /// Say yes to the update that waits there, signed with your own key
    Approve {
        name: NodeName,
        /// Your private key; your token has its public half
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
    /// Take its newest update back
    Rollback { name: NodeName },
    /// Which hosts were cut off during its newest update, and for how long
    Partitions { name: NodeName },
    /// Let its nodes be like all others
    Remove { name: NodeName },
}

const SCOPES: &[Column<Scope>] = columns![Scope:
    "SCOPE" name, "NODES" nodes, "RUNS" versions, "NOW" transition, "APPROVERS" approvers,
    "ROLLBACK" rollback,
];
const SCOPE: &[Column<Scope>] = columns![Scope:
    "scope" name, "kind" kind, "nodes" nodes, "approvers" approvers, "rollback" rollback,
    "runs" versions, "newest update" plan,
    "residency" residency, "transition" transition, "failure" failure, "partition required" partition_required,
];

pub async fn run(session: &Session, Verbs::Scope(verb): Verbs) -> Done {
    let client = &session.client;
    match verb {
        ScopeVerb::List => {
            let answer: Scopes = client.get("/scopes").await?;
            output::rows(session.globals.output, &answer, &answer.scopes, SCOPES);
            output::note_age(answer.stale_ms);
        }
        ScopeVerb::Show { name } => {
            let ShownScope { scope, stale_ms } = client.get(&format!("/scopes/{name}")).await?;
            output::fields(session.globals.output, &scope, &scope, SCOPE);
            output::note_age(stale_ms);
        }
        ScopeVerb::Cutover { name, roll } => return roll::of_scope(session, name, *roll).await,
        ScopeVerb::Approve { name, key } => {
            let plan = update(session, &name).await?.to_string();
            return approval::approve(session, &plan, &key).await;
        }
        ScopeVerb::Rollback { name } => return take_back(session, &name).await,
        ScopeVerb::Partitions { name } => partitions(session, &name).await?,
        ScopeVerb::Set {
            name,
            nodes,
            approvers,
            rollback,
        } => {
            let approvers: BTreeSet<String> = approvers.into_iter().collect();
            let body = KeepScope {
                nodes: nodes.into_iter().collect(),
                approvers: approvers.clone(),
                rollback,
            };
            let path = format!("/scopes/{name}");
            client.put::<api::Done>(&path, &body).await?;
            note!("`aegis-updates roll VERSION --scope {name}` rolls these nodes alone");
            if !approvers.is_empty() {
                let names = approvers.into_iter().collect::<Vec<_>>().join(" and ");
                note!("whatever is rolled there needs the yes of {names}, and of nobody else");
            }
            if let Some(rollback) = rollback {
                note!("{}", rollback.told());
            }
        }
        ScopeVerb::Remove { name } => {
            client
                .delete::<api::Done>(&format!("/scopes/{name}"))
                .await?;
            note!("{name} is no scope any more; its nodes stay as they are");
        }
    }
    Ok(Exit::Reached)
}

/// The newest of its nodes.
async fn update(session: &Session, name: &NodeName) -> Result<PlanId, Failure> {
    let ShownScope { scope, .. } = session.client.get(&format!("/scopes/{name}")).await?;
    let none = || Failure::usage(format!("no update was made for the nodes of {name} yet"));
    scope.plan.ok_or_else(none)
}

/// Whoever names a scope means no other node.
async fn take_back(session: &Session, name: &NodeName) -> Done {
    let id = update(session, name).await?;
    let ShownScope { scope, .. } = session.client.get(&format!("/scopes/{name}")).await?;
    let ShownPlan { plan, .. } = session.client.get(&format!("/plans/{id}")).await?;
    let others = plan.nodes.iter().map(|node| &node.node);
    let others = others.filter(|node| !scope.nodes.contains(node));
    let others: Vec<&str> = others.map(NodeName::as_str).collect();
    if !others.is_empty() {
        return Err(Failure::NotConfirmed(format!(
            "the newest update of {name} is {id}, which is also for {}\n  to take all of it back: `aegis-updates rollback {id}`",
            few(&others)
        )));
    }
    rollback::rollback(session, Some(id.to_string())).await
}

async fn partitions(session: &Session, name: &NodeName) -> Result<(), Failure> {
    let id = update(session, name).await?;
    let mut found = journal::of_plan(session, id).await?;
    let is_meant = |fact: &str| matches!(fact, "cut_off" | "heard_again");
    found.records.retain(|record| is_meant(&record.fact.name));
    match session.globals.output {
        Format::Table if found.records.is_empty() => note!("no host was cut off during {id}"),
        Format::Table => output::line(&records::lines(&found.records).join("\n")),
        format => output::rows(format, &found, &found.records, records::PLACES),
    }
    Ok(())
}
