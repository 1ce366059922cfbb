//! Scopes: groups of nodes that are rolled on their own.

use std::collections::BTreeSet;

use clap::Subcommand;

use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::say::note;
use super::{Done, Session};
use crate::api;
use crate::api::scopes::{KeepScope, Scope, Scopes};
use crate::base::ids::NodeName;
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
            let answer: Scopes = client.get("/scopes").await?;
            let unknown = || {
                Failure::usage(format!(
                    "{name} is no scope: `aegis-updates scope list` shows them"
                ))
            };
            let scope = answer
                .scopes
                .iter()
                .find(|scope| scope.name == name)
                .ok_or_else(unknown)?;
            output::fields(session.globals.output, scope, scope, SCOPE);
            output::note_age(answer.stale_ms);
        }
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
