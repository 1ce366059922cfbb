//! The `node` commands, which inspect nodes and act on individual ones.
//!
//! A node that is being updated holds a slot, which is its share of the limit on nodes that may be
//! down at once. The API reports this as `in_hand`. A permit is the leader's short-lived permission
//! for a host to drain or restart its database. An observe-only node, which the API calls
//! `watched`, is monitored but not updated until it is armed.

use std::path::PathBuf;

use aegis_updates_api as api;
use aegis_updates_api::client::LogQuery;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::nodes::{DatabaseLog, LabelNode, Node, NodeResponse, Nodes, ReleaseSlot};
use aegis_updates_api::plan::{Direction, PlanStatus};
use aegis_updates_api::plans::{PlanRef, PlanWriteResponse};
use aegis_updates_model::data::copy::CopyId;
use clap::Subcommand;

use super::drain::{DrainArgs, drain, undrain};
use super::node_backup::{BackupArgs, RestoreArgs};
use super::node_data;
use crate::exit::{Exit, Failure};
use crate::follow::{excerpts, watch};
use crate::globals::{DEFAULT_CONFIG, Format};
use crate::options::node_name;
use crate::output::term::note;
use crate::output::{Column, columns, size};
use crate::plan_control::{print_outcome, resume};
use crate::plan_lookup::resolve_id;
use crate::session::{CommandResult, Session};
use crate::{confirm, output};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Inspect, drain and manage nodes
    #[command(subcommand)]
    Node(NodeVerb),
}

#[derive(Debug, Subcommand)]
pub enum NodeVerb {
    /// List the nodes with their versions and health
    List,
    /// Show the details of a node
    Show {
        /// Node to show
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Show, set or remove node labels
    ///
    /// Labels select nodes in `roll --labels`. Without LABELS, shows the node's labels.
    Label {
        /// Node to show or label [default: show all nodes]
        #[arg(value_parser = node_name::as_text)]
        node: Option<String>,
        /// Labels to change: KEY=VALUE sets a label and KEY- removes it
        labels: Vec<String>,
    },
    /// Show the end of a node's database log
    ///
    /// The last output of recent crashes, and of failed trials, hooks, checks and probes, follows on
    /// standard error.
    Logs {
        /// Node whose log to show
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// Show this many lines, up to 1000
        #[arg(long, default_value_t = 50, value_name = "N")]
        lines: usize,
    },
    /// Retry a failed or skipped node and resume its plan
    Retry {
        /// Node to retry
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// Retry the node in this plan [default: the active plan, or else the newest]
        #[arg(long)]
        plan: Option<String>,
    },
    /// Skip a node in the current plan
    ///
    /// The plan continues without the node, which stays on the release that it runs now, even if it
    /// is unhealthy.
    Skip {
        /// Node to skip
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// Skip the node in this plan [default: the active plan, or else the newest]
        #[arg(long)]
        plan: Option<String>,
    },
    /// Drain a node for host maintenance (requires --reason)
    ///
    /// The database keeps running. The command returns once the node is drained and its
    /// connections have had time to close. The drain ends after --for, or when you run
    /// `aegis-updates node undrain NODE`.
    Drain(Box<DrainArgs>),
    /// Return a drained node to service
    ///
    /// The node returns once its database is healthy and its data has been checked. The command
    /// waits up to 30 seconds for that, or for --timeout, and reports if the node is not back yet.
    Undrain {
        /// Node to return to service
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Allow plans to act on observe-only nodes
    ///
    /// An adopted node is observe-only until you arm it.
    Arm {
        /// Nodes to arm
        #[arg(required_unless_present = "all", value_name = "NODE")]
        #[arg(value_parser = node_name::as_text)]
        nodes: Vec<String>,
        /// Arm every node
        #[arg(long, conflicts_with = "nodes")]
        all: bool,
    },
    /// Accept changes made to a node outside aegis-updates
    ///
    /// The binary that is currently installed is then allowed to run.
    Accept {
        /// Node whose changes to accept
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Remove this host from its cluster and delete the daemon's state
    ///
    /// Run this on the host itself. After one confirmation, it removes the member, stops and disables
    /// the daemon, and deletes the host's identity and previous binaries. The database keeps running,
    /// and the configuration is kept. If the daemon is already stopped, it contacts no other host and
    /// only deletes the state. If the host has several nodes and no config.toml, all of them leave
    /// unless you pass --config.
    Leave {
        /// Path to the daemon's configuration file
        #[arg(long, default_value = DEFAULT_CONFIG, value_name = "FILE")]
        config: PathBuf,
    },
    /// Mark an unreachable host as down until further notice (requires --reason)
    ///
    /// The node no longer counts as being updated, and rollbacks continue without it. All safety
    /// checks still apply. When the host returns, the node is reported as not ready until it runs a
    /// release that the rest of the cluster runs. A host that returns without a connection to the
    /// cluster cannot learn of the mark, and serves after 10 seconds.
    MarkDown {
        /// Node whose host is down
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Let a node that was marked down serve, whichever release it runs
    ///
    /// This happens automatically once the node runs the cluster's release.
    MarkUp {
        /// Node to return to service
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Release the slot held by an unreachable node (requires --reason)
    ///
    /// Stops counting the node as being updated, without waiting for its host to confirm. Another
    /// node may then be taken down.
    ReleaseSlot {
        /// Node whose slot to release
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// Confirm that the host is powered off
        ///
        /// Required if the node has an open permit. Verify this first, because a running host may
        /// still restart its database.
        #[arg(long)]
        host_is_off: bool,
    },
    /// Write an encrypted archive of the node on this host
    ///
    /// Run this as root on the host itself. The database keeps serving. The command succeeds only if the
    /// node's binary has read the archived files and found their records. It first waits for a running plan.
    Backup(BackupArgs),
    /// Restore the node on this host from an archive
    ///
    /// Run this as root on the host itself. It checks the archive with the installed binary, and then restores
    /// it in a restart of the node. The replaced files are kept as a copy, but the replaced values of secrets are not.
    ///
    /// The default `--verify-deadline` is longer than in a roll, by five times the duration of the check.
    Restore(Box<RestoreArgs>),
    /// List the copies of a node's data directory
    ///
    /// A host copies the data directory before a restart, and keeps the files that a rollback or a
    /// restore replaces. To bring data back from a copy, use `restart --restore-copy`.
    Copies {
        /// Node whose copies to list
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
    /// Delete a copy of a node's data directory
    ///
    /// A rollback that needs the copy can then no longer restore its data.
    DeleteCopy {
        /// Node that has the copy
        #[arg(value_parser = node_name::as_text)]
        node: String,
        /// Copy to delete, as listed by `node copies`
        id: CopyId,
    },
    /// Acknowledge that a node lost data, so that `status` stops reporting it
    ///
    /// This restores nothing and resumes no plan. The journal keeps the record of the loss.
    AcknowledgeLoss {
        /// Node that lost data
        #[arg(value_parser = node_name::as_text)]
        node: String,
    },
}

const NODE: &[Column<Node>] = columns![Node:
    "node" node, "member" member, "zone" zone, "labels" labels, "address" address, "api" api, "version" version,
    "digest" digest, "installed" installed, "healthy" healthy, "ready" ready, "drained" drained,
    "leader" leads, "voter" voter, "reachable" reachable, "last seen (ms ago)" age_ms,
    "in progress" in_hand, "plan" in_hand_of, "activity" doing, "step" step,
    "disk free" disk_free_bytes as size, "process manager" remarks.manager, "daemon version" remarks.daemon_version, "drifted" drifted,
    "observe-only" watched, "marked down" marked_down,
    "crashes last hour" remarks.recent_crashes, "last backup" remarks.data.last_backup_unix_ms as node_data::describe_time,
    "health error" remarks.unhealthy_reason, "pending changes" remarks.pending_changes, "attention" remarks.problem,
    "missing data" remarks.data.missing as node_data::describe_models, "lost data" losses as node_data::describe_losses,
];
const NODES: &[Column<Node>] = columns![Node:
    "NODE" node, "VERSION" version, "HEALTHY" healthy, "READY" ready, "LEADER" leads, "VOTER" voter,
    "REACHABLE" reachable, "IN PROGRESS" in_hand, "STEP" step, "ADDRESS" address,
];

pub(crate) async fn run(session: &Session, Verbs::Node(verb): Verbs) -> CommandResult {
    let (client, format) = (&session.client, session.globals.output);
    match verb {
        NodeVerb::List => {
            let response: Nodes = client.nodes().await?;
            output::print_rows(format, &response, &response.nodes, NODES);
            output::warn_if_stale(response.stale_ms);
        }
        NodeVerb::Show { node } => {
            let response: NodeResponse = client.node(&node).await?;
            output::print_fields(format, &response, &response.node, NODE);
            output::warn_if_stale(response.stale_ms);
        }
        NodeVerb::Label { node, labels } => label(session, node, &labels).await?,
        NodeVerb::Logs { node, lines } => logs(session, &node, lines).await?,
        NodeVerb::Copies { node } => node_data::list_copies(session, &node).await?,
        NodeVerb::DeleteCopy { node, id } => node_data::delete_copy(session, &node, &id).await?,
        NodeVerb::AcknowledgeLoss { node } => node_data::acknowledge_loss(session, &node).await?,
        NodeVerb::Retry { node, plan } => return retry(session, &node, plan).await,
        NodeVerb::Skip { node, plan } => return skip(session, &node, plan).await,
        NodeVerb::Drain(args) => return drain(session, *args).await,
        NodeVerb::Undrain { node } => return undrain(session, &node).await,
        NodeVerb::Arm { nodes, all } => arm(session, nodes, all).await?,
        NodeVerb::Accept { node } => {
            client.accept_drift(&node).await?;
            let response: NodeResponse = client.node(&node).await?;
            let Node {
                digest,
                installed,
                remarks,
                ..
            } = response.node;
            // `digest` identifies the running binary, and `installed` the binary on disk.
            if let Some(unreadable) = remarks.data.unreadable {
                let models = Vec::from_iter(unreadable.models).join(" and ");
                note!(
                    "warning: accepted the change on {node}, but its binary cannot read the stored {models}, and can \
                     overwrite their files. To keep that data, run the command that `aegis-updates status` prints"
                )
            } else if installed == digest {
                note!("accepted the binary that is running on {node}")
            } else {
                note!(
                    "accepted the binary installed on {node}; it takes effect at the next start. To start it with the usual \
                     checks, run the `roll` command that `aegis-updates status` prints"
                )
            }
        }
        NodeVerb::Leave { .. } | NodeVerb::Backup(_) | NodeVerb::Restore(_) => {
            return Err(Failure::usage(crate::session::NEEDS_DAEMON));
        }
        NodeVerb::MarkDown { node } => mark_down(session, &node).await?,
        NodeVerb::MarkUp { node } => {
            let question = format!(
                "Let {node} serve clients, even on a release that the other nodes do not run?"
            );
            confirm::yes_no(session, &question)?;
            let api::WriteOutcome { changed } = client.mark_up(&node).await?;
            if changed {
                note!("{node} is no longer marked down");
            } else {
                note!("no change: {node} is not marked down");
            }
        }
        NodeVerb::ReleaseSlot { node, host_is_off } => {
            session.require_reason("releasing a slot requires `--reason TEXT`")?;
            let message = format!(
                "Releasing the slot allows another node to be taken down while {node} is unreachable."
            );
            // `by_name` asks the user to confirm by typing the cluster's name.
            confirm::by_name(session, &message).await?;
            let body = ReleaseSlot { host_is_off };
            client.release_slot(&node, &body).await?;
            note!("released the slot of {node}");
        }
    }
    Ok(Exit::Reached)
}

async fn arm(session: &Session, mut nodes: Vec<String>, all: bool) -> Result<(), Failure> {
    if all {
        let response: Nodes = session.client.nodes_linearizable().await?;
        let observe_only = response.nodes.iter().filter(|node| node.watched);
        nodes.extend(observe_only.map(|node| node.node.to_string()));
    }
    let mut armed = Vec::new();
    for node in nodes {
        let api::WriteOutcome { changed } = session.client.arm_node(&node).await?;
        if changed {
            note!("armed {node}; plans can now act on it");
            armed.push(node);
        }
    }
    if armed.is_empty() {
        note!("no change: already armed");
    }
    let result = serde_json::json!({ "changed": !armed.is_empty(), "armed": armed });
    output::print_for_programs(session.globals.output, &result);
    Ok(())
}

async fn mark_down(session: &Session, node: &str) -> Result<(), Failure> {
    session.require_reason("marking a host down requires `--reason TEXT`")?;
    let question = format!(
        "Verify first that {node} is off: a host that is only cut off from the others may still serve clients and \
         restart its database. Mark it down?"
    );
    confirm::yes_no(session, &question)?;
    session.client.mark_down(node).await?;
    note!(
        "{node} is marked down. When it returns, it is reported as not ready until it runs the cluster's release"
    );
    Ok(())
}

/// Applies `KEY=VALUE` and `KEY-` arguments to a node, then prints its labels. Without a node,
/// prints the labels of all nodes.
async fn label(
    session: &Session,
    node: Option<String>,
    label_args: &[String],
) -> Result<(), Failure> {
    const LABELS: &[Column<Node>] = columns![Node: "NODE" node, "LABELS" labels,];
    let mut body = LabelNode::default();
    for label_arg in label_args {
        let invalid = |why| Failure::usage(format!("invalid label `{label_arg}`: {why}"));
        match (label_arg.strip_suffix('-'), label_arg.contains('=')) {
            (Some(key), _) => {
                let malformed =
                    |_| invalid("to remove a label, give only its key and a dash, such as `role-`");
                body.remove.push(key.parse().map_err(malformed)?);
            }
            (None, true) => body.set.push(label_arg.parse().map_err(invalid)?),
            (None, false) => {
                return Err(invalid(
                    "expected one node followed by KEY=VALUE labels, such as `role=replica`",
                ));
            }
        }
    }
    let (client, format) = (&session.client, session.globals.output);
    let Some(node) = node else {
        let response: Nodes = client.nodes().await?;
        output::print_rows(format, &response, &response.nodes, LABELS);
        return Ok(());
    };
    if !label_args.is_empty() {
        let api::WriteOutcome { changed } = client.label_node(&node, &body).await?;
        if !changed {
            note!("no change: the labels are already as requested");
        }
    }
    let response: NodeResponse = client.node(&node).await?;
    output::print_rows(
        format,
        &response,
        std::slice::from_ref(&response.node),
        LABELS,
    );
    Ok(())
}

async fn logs(session: &Session, node: &str, lines: usize) -> Result<(), Failure> {
    let query = LogQuery { limit: lines };
    let log: DatabaseLog = session.client.node_logs(node, &query).await?;
    match session.globals.output {
        Format::Table | Format::Name => {
            log.lines.iter().for_each(|line| output::line(line));
            if let Some(problem) = &log.problem {
                note!("warning: failed to read the database log of {node}: {problem}");
            }
            log.excerpts.iter().for_each(|it| excerpts::print(node, it));
        }
        format => output::print_document(format, &log),
    }
    Ok(())
}

/// Retries a node, resumes its plan if it is paused, and follows the plan.
async fn retry(session: &Session, node: &str, plan_id: Option<String>) -> CommandResult {
    let id = resolve_id(session, plan_id).await?;
    let response: PlanWriteResponse = session.client.retry_node(&id, node).await?;
    match response.plan {
        PlanRef::Whole(plan) if plan.status == PlanStatus::Paused => {
            // `false`: do not detach, but follow the plan.
            resume(session, &id, Some(Direction::Forward), false).await
        }
        _ => watch::watch(session, &id, PlanStatus::Completed).await,
    }
}

/// Skips a node. Asks for confirmation if the node is reachable and in progress, because a skipped
/// node is no longer rolled back automatically if it fails.
async fn skip(session: &Session, node: &str, plan_id: Option<String>) -> CommandResult {
    let Cluster { live_plans, .. } = session.client.cluster().await?;
    if plan_id.is_none() && live_plans.is_empty() {
        return Err(Failure::NotConfirmed(format!(
            "no plan is active, so there is no need to skip {node}"
        )));
    }
    let id = resolve_id(session, plan_id).await?;
    let response: NodeResponse = session.client.node(node).await?;
    if response.node.in_hand && response.node.reachable {
        let question = format!(
            "{node} is in progress and out of service. If you skip it, it stays on the release that it runs now, even if it is \
             unhealthy. To roll it back instead, run `aegis-updates rollback {id}`. Skip it anyway?"
        );
        confirm::yes_no(session, &question)?;
    }
    print_outcome(session, &session.client.skip_node(&id, node).await?).await
}
