//! The top-level read-only commands: `status`, `explain`, `watch`, `version` and `upgrade status`.

use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::nodes::{Node, NodeVersion, Nodes, Versions};
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::Plans;
use aegis_updates_api::upgrades::{UpgradeProgress, open_plans};
use clap::Subcommand;
use serde::Serialize;

use super::status;
use crate::exit::Exit;
use crate::follow::watch;
use crate::globals::Format;
use crate::output;
use crate::output::plan;
use crate::output::term::note;
use crate::output::{Column, columns};
use crate::plan_lookup::{active_or_newest, resolve_id};
use crate::session::{CommandResult, Session};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Show the state of the cluster and its nodes
    ///
    /// The output starts with the cluster's state: OK, UPDATING, RESTARTING, GOING BACK (a rollback
    /// is running), MAINTENANCE, ATTENTION, STARTING or NO QUORUM. Without --check, the exit status
    /// is 0 in every state.
    Status {
        /// Show detailed tables for the cluster, its nodes and the current plan
        #[arg(short, long)]
        verbose: bool,
        /// Exit with status 3 unless the state is OK
        #[arg(long, conflicts_with = "verbose")]
        check: bool,
    },
    /// Explain what the cluster is waiting for and what to do about it
    ///
    /// Shows each condition, what will happen automatically, and the commands that resolve it.
    Explain {
        /// Plan to explain [default: the whole cluster]
        plan: Option<String>,
    },
    /// Follow a plan until it ends or needs an operator
    ///
    /// Ctrl-C detaches and leaves the plan running. With `-o json`, prints each event as one line
    /// of JSON.
    Watch {
        /// Plan to follow [default: the active plan, or else the newest]
        plan: Option<String>,
    },
    /// Show the versions of every node and of this CLI
    Version,
    /// Inspect updates in progress
    #[command(subcommand)]
    Upgrade(UpgradeVerb),
}

#[derive(Debug, Subcommand)]
pub enum UpgradeVerb {
    /// Show how many nodes have the release ready and how many are required
    Status,
}

const CLUSTER: &[Column<Cluster>] = columns![Cluster:
    "cluster" cluster, "leader" leader, "term" term, "active plans" live_plans,
    "plaintext" asked.insecure_plaintext,
];
const NODES: &[Column<Node>] = columns![Node:
    "NODE" node, "VERSION" version, "HEALTHY" healthy, "READY" ready, "LEADER" leads, "VOTER" voter,
    "REACHABLE" reachable, "STEP" step, "DRIFTED" drifted,
];
const VERSIONS: &[Column<NodeVersion>] = columns![NodeVersion:
    "NODE" name, "VERSION" version, "SHA256" binary_hash, "DAEMON" updater_version,
    "REACHABLE" reachable,
];

/// The JSON and YAML output of `status --verbose`.
#[derive(Serialize)]
struct VerboseStatus<'a> {
    cluster: &'a Cluster,
    nodes: &'a [Node],
    plan: &'a Option<Plan>,
}

/// The JSON and YAML output of `upgrade status`.
#[derive(Serialize)]
struct UpgradeStatus<'a> {
    active_upgrades: &'a [UpgradeProgress],
    /// The full plans of the entries that install a release.
    #[serde(flatten)]
    updates: &'a Plans,
}

pub(crate) async fn run(session: &Session, verbs: Verbs) -> CommandResult {
    match verbs {
        Verbs::Status { verbose: true, .. } => print_verbose_status(session).await,
        Verbs::Status { check, .. } => status::status(session, check).await,
        Verbs::Explain { plan } => status::explain(session, plan).await,
        Verbs::Watch { plan } => {
            let id = resolve_id(session, plan).await?;
            match session.globals.output {
                Format::Json => watch::json_events(session, &id).await,
                _ => watch::watch(session, &id, PlanStatus::Completed).await,
            }
        }
        Verbs::Upgrade(UpgradeVerb::Status) => upgrade_status(session).await,
        Verbs::Version => version(session).await,
    }
}

/// Runs `status --verbose`: prints tables for the cluster, its nodes and the current plan.
async fn print_verbose_status(session: &Session) -> CommandResult {
    let cluster: Cluster = session.client.cluster().await?;
    let Nodes { nodes, .. } = session.client.nodes().await?;
    let plan = active_or_newest(session, &cluster).await?;
    let document = VerboseStatus {
        cluster: &cluster,
        nodes: &nodes,
        plan: &plan,
    };
    let format = session.globals.output;
    if format != Format::Table {
        output::print_rows(format, &document, &nodes, NODES);
        return Ok(Exit::Reached);
    }
    output::print_fields(format, &document, &cluster, CLUSTER);
    output::line("");
    output::print_rows(format, &document, &nodes, NODES);
    if let Some(plan) = &plan {
        output::line("");
        plan::print(session, &document, plan);
    }
    output::warn_if_stale(cluster.stale_ms);
    Ok(Exit::Reached)
}

/// Runs `upgrade status`: prints the progress of each plan that is active or needs approvals.
async fn upgrade_status(session: &Session) -> CommandResult {
    let mut response = open_plans(&session.client).await?;
    let upgrades: Vec<_> = response
        .plans
        .iter()
        .rev()
        .map(UpgradeProgress::from)
        .collect();
    response.plans.retain(|plan| plan.version.is_some());
    let document = UpgradeStatus {
        active_upgrades: &upgrades,
        updates: &response,
    };
    match session.globals.output {
        Format::Table if upgrades.is_empty() => note!("no update is in progress"),
        Format::Table => upgrades.iter().for_each(print_upgrade),
        format => output::print_document(format, &document),
    }
    output::warn_if_stale(response.stale_ms);
    Ok(Exit::Reached)
}

fn print_upgrade(upgrade: &UpgradeProgress) {
    let plan = &upgrade.plan;
    output::line(&match (upgrade.version.as_str(), upgrade.started) {
        ("", true) => format!("Plan {plan}: no new version"),
        ("", false) => format!("Plan {plan}: no new version (not started)"),
        (version, true) => format!("Upgrade: version {version}"),
        (version, false) => format!("Upgrade: version {version} ({plan}, not started)"),
    });
    output::line(&format!(
        "  Ready devices: {}/{}\n  Threshold: {}",
        upgrade.ready_count, upgrade.total_devices, upgrade.threshold
    ));
    if !upgrade.started {
        let (given, needed) = (upgrade.approvals, upgrade.approvals_needed);
        output::line(&format!("  Approvals: {given}/{needed}"));
    }
}

async fn version(session: &Session) -> CommandResult {
    let response: Versions = session.client.versions().await?;
    output::print_rows(session.globals.output, &response, &response.nodes, VERSIONS);
    if session.globals.output == Format::Table {
        let agreement = if response.agree {
            "all nodes run the same release"
        } else {
            "the nodes do not all report the same release"
        };
        note!(
            "{agreement}; this CLI is version {}",
            env!("CARGO_PKG_VERSION")
        );
    }
    output::warn_if_stale(response.stale_ms);
    Ok(Exit::Reached)
}
