//! Nodes: look at them, and the few acts that concern one.

use std::path::PathBuf;

use clap::Subcommand;

use super::args::{DEFAULT_CONFIG, Format};
use super::drain::{DrainArgs, drain, undrain};
use super::exit::{Exit, Failure};
use super::output::{self, Column, columns, size};
use super::say::note;
use super::{Done, Session, confirm, plan, watch};
use crate::api::nodes::{DatabaseLog, LabelNode, Node, Nodes, ReleaseSlot, ShownNode};
use crate::api::plan::{Direction, PlanStatus};
use crate::api::plans::{PlanWritten, Written};
use crate::api::{self, Nothing};

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Nodes
    #[command(subcommand)]
    Node(NodeVerb),
}

#[derive(Debug, Subcommand)]
pub enum NodeVerb {
    /// Every node with its version and health
    List,
    /// All that is known of one node
    Show { node: String },
    /// Say what a node is, for `roll --labels`; without LABELS: show them, of every node where none is named
    Label {
        node: Option<String>,
        /// role=replica sets one, role- takes it away
        labels: Vec<String>,
    },
    /// The last lines of its database's log
    Logs {
        node: String,
        /// How many; up to 1000
        #[arg(long, default_value_t = 50)]
        lines: usize,
    },
    /// Give a failed or skipped node of a plan another try, and let the plan go on
    Retry {
        node: String,
        /// The live plan, else the newest, where absent
        #[arg(long)]
        plan: Option<String>,
    },
    /// End a plan's interest in a node
    Skip {
        node: String,
        /// The live plan, else the newest, where absent
        #[arg(long)]
        plan: Option<String>,
    },
    /// Take a node out of the balancer while somebody works on its host; its database runs on. Needs --reason
    Drain(Box<DrainArgs>),
    /// Have a drained node back before its time
    Undrain { node: String },
    /// Let plans act on nodes that were adopted; until then they are only watched
    Arm {
        #[arg(required = true)]
        nodes: Vec<String>,
    },
    /// Accept what somebody else changed; the file that lies installed may then run
    #[command(alias = "clear")]
    Accept { node: String },
    /// Hand this host back: its database runs on, and nothing of this program stays but the configuration
    Leave {
        #[arg(long, default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
    /// Give a node's right to be down back without its host's word; needs --reason
    ReleaseSlot {
        node: String,
        /// Your word that the host is switched off
        #[arg(long)]
        host_is_off: bool,
    },
}

const NODE: &[Column<Node>] = columns![Node:
    "node" node, "member" member, "zone" zone, "labels" labels, "address" address, "api" api, "version" version,
    "digest" digest, "installed" installed, "healthy" healthy, "ready" ready, "drained" drained,
    "leads" leads, "voter" voter, "reachable" reachable, "last heard, ms ago" age_ms,
    "in hand" in_hand, "of plan" in_hand_of, "doing" doing, "step" step,
    "disk free" disk_free_bytes as size, "kept by" remarks.manager, "updater" remarks.updater, "drifted" drifted,
    "only watched" watched,
    "unwell" remarks.unwell, "with the next restart" remarks.pending, "attention" remarks.trouble,
];
const NODES: &[Column<Node>] = columns![Node:
    "NODE" node, "VERSION" version, "HEALTHY" healthy, "READY" ready, "LEADS" leads, "VOTER" voter,
    "REACHABLE" reachable, "IN HAND" in_hand, "STEP" step, "ADDRESS" address,
];

pub async fn run(session: &Session, Verbs::Node(verb): Verbs) -> Done {
    let (client, format) = (&session.client, session.globals.output);
    match verb {
        NodeVerb::List => {
            let answer: Nodes = client.get("/nodes").await?;
            output::rows(format, &answer, &answer.nodes, NODES);
            output::note_age(answer.stale_ms);
        }
        NodeVerb::Show { node } => {
            let answer: ShownNode = client.get(&format!("/nodes/{node}")).await?;
            output::fields(format, &answer, &answer.node, NODE);
            output::note_age(answer.stale_ms);
        }
        NodeVerb::Label { node, labels } => label(session, node, &labels).await?,
        NodeVerb::Logs { node, lines } => logs(session, &node, lines).await?,
        NodeVerb::Retry { node, plan } => return retry(session, &node, plan).await,
        NodeVerb::Skip { node, plan } => return skip(session, &node, plan).await,
        NodeVerb::Drain(args) => return drain(session, *args).await,
        NodeVerb::Undrain { node } => return undrain(session, &node).await,
        NodeVerb::Arm { nodes } => {
            for node in nodes {
                let path = format!("/nodes/{node}/arm");
                client.post::<api::Done>(&path, &Nothing {}).await?;
                note!("plans may act on {node}");
            }
        }
        NodeVerb::Accept { node } => {
            let path = format!("/nodes/{node}/clear");
            client.post::<api::Done>(&path, &Nothing {}).await?;
            let answer: ShownNode = client.get(&format!("/nodes/{node}")).await?;
            let Node {
                digest, installed, ..
            } = answer.node;
            match installed == digest {
                true => note!("what runs on {node} is accepted"),
                false => note!(
                    "the file installed on {node} is accepted, and runs from the next start on; `roll` starts it under \
                     the cluster's eyes"
                ),
            }
        }
        NodeVerb::Leave { .. } => {
            let what = "this verb is carried out on the host itself";
            return Err(Failure::usage(what));
        }
        NodeVerb::ReleaseSlot { node, host_is_off } => {
            if session.globals.reason.is_none() {
                return Err(Failure::usage("releasing a slot needs --reason"));
            }
            let what = format!("Another node may then go down although {node} did not answer.");
            confirm::by_name(session, &what).await?;
            let path = format!("/nodes/{node}/release-slot");
            let body = ReleaseSlot { host_is_off };
            client.post::<api::Done>(&path, &body).await?;
            note!("{node} is out of hand");
        }
    }
    Ok(Exit::Reached)
}

async fn label(session: &Session, node: Option<String>, words: &[String]) -> Result<(), Failure> {
    const LABELS: &[Column<Node>] = columns![Node: "NODE" node, "LABELS" labels,];
    let mut body = LabelNode::default();
    for word in words {
        let wrong = |why| Failure::usage(format!("`{word}`: {why}"));
        match (word.strip_suffix('-'), word.contains('=')) {
            (Some(key), _) => {
                let malformed = |_| wrong("a label is taken away by its key alone, as in role-");
                body.remove.push(key.parse().map_err(malformed)?);
            }
            (None, true) => body.set.push(word.parse().map_err(wrong)?),
            (None, false) => return Err(wrong("name one node, then labels as in role=replica")),
        }
    }
    let (client, format) = (&session.client, session.globals.output);
    let Some(node) = node else {
        let answer: Nodes = client.get("/nodes").await?;
        output::rows(format, &answer, &answer.nodes, LABELS);
        return Ok(());
    };
    if !words.is_empty() {
        let path = format!("/nodes/{node}/labels");
        let api::Done { changed } = client.post(&path, &body).await?;
        if !changed {
            note!("it was so already");
        }
    }
    let answer: ShownNode = client.get(&format!("/nodes/{node}")).await?;
    output::rows(format, &answer, std::slice::from_ref(&answer.node), LABELS);
    Ok(())
}

async fn logs(session: &Session, node: &str, lines: usize) -> Result<(), Failure> {
    let path = format!("/nodes/{node}/logs?limit={lines}");
    let log: DatabaseLog = session.client.ask(&path).await?;
    match session.globals.output {
        Format::Table | Format::Name => {
            // What clients sent may stand there, and must not steer a terminal.
            let plain = |line: &String| line.replace(|c: char| c.is_control() && c != '\t', " ");
            log.lines.iter().for_each(|line| output::line(&plain(line)));
        }
        format => output::document(format, &log),
    }
    Ok(())
}

/// Whoever tries a node again wants its plan to go on.
async fn retry(session: &Session, node: &str, named: Option<String>) -> Done {
    let id = plan::meant(session, named).await?;
    let path = format!("/plans/{id}/nodes/{node}/retry");
    let answer: PlanWritten = session.client.post(&path, &Nothing {}).await?;
    match answer.plan {
        Written::Whole(plan) if plan.status == PlanStatus::Paused => {
            plan::resume(session, &id, Some(Direction::Forward), false).await
        }
        _ => watch::watch(session, &id, PlanStatus::Completed).await,
    }
}

/// A node that is out of service goes back by itself when it fails; one that is skipped does not.
async fn skip(session: &Session, node: &str, named: Option<String>) -> Done {
    let id = plan::meant(session, named).await?;
    let known: ShownNode = session.client.get(&format!("/nodes/{node}")).await?;
    if known.node.in_hand && known.node.reachable {
        let question = format!(
            "{node} is out of service now. If you skip it, it stays on what it runs, well or not. To take it back instead: \
             `aegis-updates rollback {id}`. Skip it all the same?"
        );
        confirm::agree(session, &question)?;
    }
    let path = format!("nodes/{node}/skip");
    plan::act(session, &id, &path, &Nothing {}).await
}
