//! The `scope` commands. A scope is a named group of nodes that can be updated (rolled) separately,
//! with its own approvers and rollback setting.

use std::cmp::Reverse;

use aegis_updates_api::scopes::{Partitions, PutScopeRequest, Scope, ScopeResponse, Scopes};
use aegis_updates_cluster::state_machine::scope_status::{Residency, Transition};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::{NodeName, ScopeName};
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::scopes::RollbackPreference;
use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Subcommand, ValueEnum};

use super::scope_changes;
use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::options::node_name;
use crate::output;
use crate::output::term::note;
use crate::output::{Column, columns, records};
use crate::session::{CommandResult, Session};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Manage scopes: named groups of nodes that can be rolled separately
    #[command(subcommand)]
    Scope(ScopeVerb),
}

#[derive(Debug, Subcommand)]
pub enum ScopeVerb {
    /// List the scopes and the versions that they run
    List,
    /// Show a scope and the state of its newest update
    Show {
        /// Name of the scope
        name: ScopeName,
    },
    /// Create or change a scope
    ///
    /// --nodes replaces the list of nodes. If you omit --approvers or --rollback, the scope keeps
    /// that setting.
    ///
    /// To update only its nodes, run `aegis-updates roll VERSION --scope NAME`.
    Set {
        /// Name of the scope
        name: ScopeName,
        /// Nodes in the scope, separated by commas
        #[arg(long, required = true, value_delimiter = ',', value_name = "NODE")]
        #[arg(value_parser = node_name::validated)]
        nodes: Vec<NodeName>,
        /// IDs of the tokens that must all approve an update of these nodes
        ///
        /// Separate IDs with commas. Each token must have a public key. `--approvers ''` removes
        /// all approvers.
        #[arg(long, value_delimiter = ',', value_name = "TOKEN")]
        approvers: Option<Vec<String>>,
        /// Rollback policy for a failed or revoked release
        ///
        /// Without a policy, each plan decides. `--rollback ''` removes the policy.
        #[arg(long, value_name = "POLICY", value_parser = rollback_values())]
        rollback: Option<String>,
    },
    /// Add nodes to a scope, and keep its approvers and rollback policy
    AddNode {
        /// Name of the scope
        name: ScopeName,
        /// Nodes to add
        #[arg(required = true, value_delimiter = ',', value_name = "NODE")]
        #[arg(value_parser = node_name::validated)]
        nodes: Vec<NodeName>,
    },
    /// Remove nodes from a scope
    ///
    /// The scope's approvers and rollback policy still apply to its other nodes.
    RemoveNode {
        /// Name of the scope
        name: ScopeName,
        /// Nodes to remove
        #[arg(required = true, value_delimiter = ',', value_name = "NODE")]
        #[arg(value_parser = node_name::validated)]
        nodes: Vec<NodeName>,
    },
    /// List the hosts that were unreachable during a scope's newest update
    ///
    /// Also shows how long each host was unreachable, and when the cluster had no quorum.
    Partitions {
        /// Name of the scope
        name: ScopeName,
    },
    /// Delete a scope without affecting its nodes
    Remove {
        /// Name of the scope
        name: ScopeName,
    },
}

const SCOPES: &[Column<Scope>] = columns![Scope:
    "SCOPE" name, "NODES" nodes, "VERSIONS" versions, "STATE" transition as format_transition, "APPROVERS" approvers,
    "ROLLBACK" rollback,
];
const SCOPE: &[Column<Scope>] = columns![Scope:
    "scope" name, "nodes" nodes, "removed nodes" removed_nodes, "approvers" approvers, "rollback" rollback, "versions" versions,
    "plan" plan, "target release" residency as format_residency, "state" transition as format_transition,
    "failure" failure, "hard fork" partition_required,
];

pub(crate) async fn run(session: &Session, Verbs::Scope(verb): Verbs) -> CommandResult {
    let client = &session.client;
    match verb {
        ScopeVerb::List => {
            let response: Scopes = client.scopes().await?;
            output::print_rows(session.globals.output, &response, &response.scopes, SCOPES);
            output::warn_if_stale(response.stale_ms);
        }
        ScopeVerb::Show { name } => {
            let ScopeResponse { scope, stale_ms } = client.scope(&name).await?;
            output::print_fields(session.globals.output, &scope, &scope, SCOPE);
            output::warn_if_stale(stale_ms);
        }
        ScopeVerb::Partitions { name } => partitions(session, &name).await?,
        ScopeVerb::Set {
            name,
            nodes,
            approvers,
            rollback,
        } => {
            let body = PutScopeRequest {
                nodes: nodes.into_iter().collect(),
                approvers: approvers
                    .map(|ids| ids.into_iter().filter(|id| !id.is_empty()).collect()),
                // Only the empty value is not a policy.
                rollback: rollback.map(|name| RollbackPreference::from_str(&name, false).ok()),
            };
            scope_changes::set(session, &name, body).await?;
        }
        ScopeVerb::AddNode { name, nodes } => {
            scope_changes::add_nodes(session, &name, nodes.into_iter().collect()).await?;
        }
        ScopeVerb::RemoveNode { name, nodes } => {
            scope_changes::remove_nodes(session, &name, nodes.into_iter().collect()).await?;
        }
        ScopeVerb::Remove { name } => scope_changes::remove(session, &name).await?,
    }
    Ok(Exit::Reached)
}

/// Accepts a rollback policy, or the empty value that removes it.
fn rollback_values() -> PossibleValuesParser {
    let policies = RollbackPreference::value_variants().iter();
    let values = policies.filter_map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(values.chain([PossibleValue::new("").hide(true)]))
}

/// Prints when hosts were unreachable during the scope's newest update.
async fn partitions(session: &Session, name: &ScopeName) -> Result<(), Failure> {
    let response: Partitions = session.client.scope_partitions(name).await?;
    let no_update = || {
        Failure::usage(format!(
            "no update has started on the nodes of scope {name}"
        ))
    };
    let id = response.plan.ok_or_else(no_update)?;
    let mut outages = [&response.records[..], &response.quorum_losses].concat();
    outages.sort_by_key(|record| Reverse(record.cursor()));
    match session.globals.output {
        Format::Table if outages.is_empty() => {
            let threshold = format_duration(ISOLATED_AFTER.0);
            note!("no outage of more than {threshold} was recorded during {id}")
        }
        Format::Table => output::line(&records::lines(&outages).join("\n")),
        format => output::print_rows(format, &response, &outages, records::PLACES),
    }
    Ok(())
}

/// Formats how many of the scope's nodes run the target release.
fn format_residency(residency: &Residency) -> String {
    let text = match residency {
        Residency::LegacyOnly => "on no nodes",
        Residency::Coexisting => "on some nodes",
        Residency::TargetOnly => "on all nodes",
    };
    text.to_owned()
}

/// Formats the operation that is in progress on the scope.
fn format_transition(transition: &Transition) -> String {
    let text = match transition {
        Transition::Idle => "idle",
        Transition::AwaitingCutover => "plan pending",
        Transition::CuttingOver => "updating",
        Transition::RollingBack => "rolling back",
    };
    text.to_owned()
}
