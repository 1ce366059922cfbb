//! Removes the leaving nodes from their cluster, through their own daemons.

use std::time::Duration;

use aegis_updates_api::client::{Client, Error};
use aegis_updates_api::cluster::{Member, MemberRole, Members};
use aegis_updates_api::summary::Summary;
use aegis_updates_cli::Exit;
use aegis_updates_cli::output::term::note;
use aegis_updates_cluster::advice::wait_reasons::REMOVED_MEMBER;
use tokio::time::{Instant, sleep};

use super::Node;
use crate::daemon::command::fail;
use crate::daemon::command::local_daemon::{POLL_INTERVAL, TIMEOUT, connect, poll, report};

/// How long a member takes to learn that the others have removed it.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(5);

fn is_removed(summary: &Summary) -> bool {
    summary.waits.iter().any(|it| it.code == REMOVED_MEMBER)
}

pub(crate) async fn require_no_plan(node: &Node) -> Result<(), Exit> {
    let summary = connect(&node.config)?.summary().await.map_err(report)?;
    // A removed member's state is outdated.
    let Some(progress) = summary.progress.filter(|_| !is_removed(&summary)) else {
        return Ok(());
    };
    let message = format!(
        "plan {} is active. Nothing was changed. Repeat the command once it has ended; `aegis-updates status` shows \
         what it is waiting for",
        progress.plan
    );
    Err(fail(Exit::Refused, message))
}

/// Returns once each node's removal has committed, or its whole cluster is leaving.
pub(crate) async fn remove(nodes: &[Node]) -> Result<(), Exit> {
    // The nodes whose daemons are stopped go first, while another daemon can still remove them.
    let mut ordered = Vec::from_iter(nodes);
    ordered.sort_by_key(|it| it.is_running);
    for node in ordered {
        let Some(client) = find_member(node, nodes).await? else {
            continue;
        };
        if let Err(error) = remove_member(&client, node, nodes).await {
            // The response can be lost, because the other members no longer accept this one.
            if !node.is_running || !is_removed(&poll(&client, NOTICE_TIMEOUT, is_removed).await?) {
                let exit = report(error);
                note!(
                    "No daemon was stopped, and nothing was deleted. If the other hosts are permanently gone, stop \
                     this host's daemons and repeat the command."
                );
                return Err(exit);
            }
        }
    }
    Ok(())
}

/// Returns a client of the daemon that can remove `node`: its own, or another member on this host.
async fn find_member(node: &Node, nodes: &[Node]) -> Result<Option<Client>, Exit> {
    let candidates = if node.is_running {
        std::slice::from_ref(node)
    } else {
        nodes
    };
    for candidate in candidates
        .iter()
        .filter(|it| it.is_running && it.cluster == node.cluster)
    {
        let client = connect(&candidate.config)?;
        if !is_removed(&client.summary().await.map_err(report)?) {
            return Ok(Some(client));
        }
    }
    if !node.is_running {
        let name = &node.config.node.name;
        note!(
            "warning: no running member on this host can remove {name}. If its cluster still lists it, run \
             `aegis-updates cluster remove {name}` on another member"
        );
    }
    Ok(None)
}

async fn remove_member(client: &Client, node: &Node, leaving: &[Node]) -> Result<(), Error> {
    let (name, deadline) = (&node.config.node.name, Instant::now() + TIMEOUT);
    let is_leaving = |member: &Member| leaving.iter().any(|it| it.config.node.name == member.node);
    loop {
        let Members {
            members, stale_ms, ..
        } = client.members().await?;
        let staying = Vec::from_iter(members.iter().filter(|it| !is_leaving(it)));
        // A member that the leader has never reached knows no members, not even itself.
        let is_listed = members.iter().any(|it| it.node == *name);
        let is_whole_cluster = is_listed && staying.is_empty();
        let is_gone = !is_listed && stale_ms.is_none();
        if is_whole_cluster || is_gone {
            return Ok(());
        }
        let removal = async {
            // The last voter cannot be removed, and a cluster of two has only one.
            let has_no_voter = staying.iter().all(|it| it.role == MemberRole::Learner);
            if let Some(successor) = staying.first().filter(|_| has_no_voter) {
                client.promote_member(successor.node.as_str()).await?;
            }
            client.remove_member(name.as_str()).await
        };
        match removal.await {
            Ok(_) => {
                note!("Removed {name} from the cluster.");
                return Ok(());
            }
            // The leader promotes a learner after each removal.
            Err(Error::Refused(it)) if it.is_membership_changing() && Instant::now() < deadline => {
                sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
}
