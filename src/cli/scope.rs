//! Scopes: groups of nodes that are rolled on their own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Subcommand;

use super::args::Format;
use super::data_policy::DataArgs;
use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::roll::{self, RollArgs};
use super::say::note;
use super::{Done, Session, approval, records, rollback};
use crate::api;
use crate::api::plans::ShownPlan;
use crate::api::scopes::{KeepScope, Partitions, Scope, Scopes, ShownScope};
use crate::base::ids::NodeName;
use crate::machine::standing::{Residency, Transition};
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
    Rollback {
        name: NodeName,
        #[command(flatten)]
        data: DataArgs,
    },
    /// Which hosts were cut off during its newest update, and for how long
    Partitions { name: NodeName },
    /// Let its nodes be like all others
    Remove { name: NodeName },
}

const SCOPES: &[Column<Scope>] = columns![Scope:
    "SCOPE" name, "NODES" nodes, "RUNS" versions, "NOW" transition as doing, "APPROVERS" approvers,
    "ROLLBACK" rollback,
];
const SCOPE: &[Column<Scope>] = columns![Scope:
    "scope" name, "nodes" nodes, "approvers" approvers, "rollback" rollback, "runs" versions,
    "plan" plan, "its release runs" residency as spread, "now" transition as doing,
    "failure" failure, "hard fork" partition_required,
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
        ScopeVerb::Approve { name, key } => return approve(session, &name, &key).await,
        ScopeVerb::Rollback { name, data } => return take_back(session, &name, data).await,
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

async fn shown(session: &Session, name: &NodeName) -> Result<Scope, Failure> {
    let ShownScope { scope, .. } = session.client.get(&format!("/scopes/{name}")).await?;
    Ok(scope)
}

async fn approve(session: &Session, name: &NodeName, key: &Path) -> Done {
    let plan = shown(session, name).await?.to_approve();
    approval::approve(session, &plan.map_err(Failure::usage)?.to_string(), key).await
}

async fn take_back(session: &Session, name: &NodeName, data: DataArgs) -> Done {
    let scope = shown(session, name).await?;
    let id = scope.newest_begun().map_err(Failure::usage)?;
    let ShownPlan { plan, .. } = session.client.get(&format!("/plans/{id}")).await?;
    let nodes = plan.nodes.iter().map(|node| &node.node);
    scope.check_own(id, nodes).map_err(Failure::NotConfirmed)?;
    rollback::rollback(session, Some(id.to_string()), data).await
}

async fn partitions(session: &Session, name: &NodeName) -> Result<(), Failure> {
    let id = shown(session, name).await?.newest_begun();
    let id = id.map_err(Failure::usage)?;
    let path = format!("/scopes/{name}/partitions");
    let found: Partitions = session.client.get(&path).await?;
    match session.globals.output {
        Format::Table if found.records.is_empty() => note!("no host was cut off during {id}"),
        Format::Table => output::line(&records::lines(&found.records).join("\n")),
        format => output::rows(format, &found, &found.records, records::PLACES),
    }
    Ok(())
}

fn spread(residency: &Residency) -> String {
    let words = match residency {
        Residency::LegacyOnly => "on none of its nodes",
        Residency::Coexisting => "on some of its nodes",
        Residency::TargetOnly => "on all its nodes",
    };
    words.to_owned()
}

fn doing(transition: &Transition) -> String {
    let words = match transition {
        Transition::Idle => "at rest",
        Transition::AwaitingCutover => "a plan waits",
        Transition::CuttingOver => "updating",
        Transition::RollingBack => "going back",
    };
    words.to_owned()
}
