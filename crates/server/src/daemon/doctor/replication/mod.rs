//! Checks that the members' Aegis servers send each other their SQL writes, and have the same rows.
//! Every problem is a warning, because Aegis's tables may rightly differ.

mod peer_lists;

use aegis_updates_api::member::Consistency;
use aegis_updates_api::nodes::{Node, Nodes};
use aegis_updates_host::compare_rows;
use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_database::{Adapter, Peer};
use aegis_updates_host_os::{Launch, is_local_address};
use aegis_updates_model::base::address::host_and_port;
use aegis_updates_node::data::row_gaps::RowFinding;
use futures_util::future::join_all;
use tokio::net::lookup_host;

use self::peer_lists::{Address, Member, PeerLists};
use super::Finding;
use super::member::local_client;
use crate::config::Config;
use crate::daemon::host;

const FINDINGS_MAX: usize = 8;

/// Returns no findings if the daemon is not running, or Aegis does not replicate.
pub(super) async fn check(config: &Config) -> Vec<Finding> {
    let Ok(adapter) = host::adapter(config) else {
        return Vec::new();
    };
    let (Ok(aegis), Some(lists)) = (adapter.as_aegis(), read_lists(config, &adapter).await) else {
        return Vec::new();
    };
    let warning = |name: &str, problem| Finding {
        name: name.to_owned(),
        problem,
        is_warning: true,
    };
    let problems = lists.problems().into_iter();
    let mut findings = Vec::from_iter(problems.map(|it| warning("peers", Some(it.to_string()))));
    if findings.is_empty() {
        findings.push(warning("peers", None));
    }
    let peers = Vec::from_iter(lists.partners().map(|it| Peer {
        name: it.name.clone(),
        address: it.address.text.clone(),
    }));
    if !peers.is_empty() {
        let address = host_and_port(&config.database.address);
        let comparison = compare_rows(aegis, address, &peers).await;
        findings.push(warning("tables", describe_rows(&comparison.findings())));
    }
    findings
}

/// Returns the warnings of the `peers` check.
pub async fn peer_warnings(config: &Config) -> Vec<String> {
    let lists = async { read_lists(config, &*host::adapter(config).ok()?).await };
    let problems = lists.await.map(|it| it.problems()).unwrap_or_default();
    problems.iter().map(ToString::to_string).collect()
}

/// Returns the same warnings before a cluster exists, given the configuration and process of every
/// database. None of them may have a peer on another host.
pub async fn local_peer_warnings(databases: &[(Config, u32)]) -> Vec<String> {
    let mut members = Vec::new();
    for (config, pid) in databases {
        let (Some(launch), Ok(adapter)) = (Launch::from_pid(*pid), host::adapter(config)) else {
            return Vec::new();
        };
        if adapter.accepts_replication().await == Some(false) {
            return Vec::new();
        }
        let peers = CommandLine::of(&launch).peers;
        members.push(Member {
            name: config.node.name.to_string(),
            address: resolve(host_and_port(config.database.told_address())).await,
            peers: Some(join_all(peers.iter().map(|it| resolve(it))).await),
        });
    }
    // A cluster lists its nodes by name.
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let problems =
        (0..members.len()).flat_map(|own| PeerLists::new(members.clone(), own).problems());
    problems.map(|it| it.to_string()).collect()
}

/// Aegis has no route for its `--peers`, so each daemon reports them in its health sample.
async fn read_lists(config: &Config, adapter: &Adapter) -> Option<PeerLists> {
    let client = local_client(config, Some(Consistency::Local))?;
    let Nodes { nodes, .. } = client.nodes().await.ok()?;
    let own = nodes.iter().position(|it| it.node == config.node.name)?;
    let has_peers = |node: &Node| node.remarks.peers.iter().flatten().next().is_some();
    if nodes.len() < 2 || !nodes.iter().any(has_peers) {
        return None;
    }
    if adapter.accepts_replication().await == Some(false) {
        return None;
    }
    let members = join_all(nodes.iter().map(to_member)).await;
    Some(PeerLists::new(members, own))
}

async fn to_member(node: &Node) -> Member {
    let peers = match node.remarks.peers.as_ref().filter(|_| node.reachable) {
        Some(peers) => Some(join_all(peers.iter().map(|it| resolve(it))).await),
        None => None,
    };
    Member {
        name: node.node.to_string(),
        address: resolve(host_and_port(&node.address)).await,
        peers,
    }
}

async fn resolve(text: &str) -> Address {
    let resolved = Vec::from_iter(lookup_host(text).await.into_iter().flatten());
    Address {
        text: text.to_owned(),
        is_here: resolved.iter().any(|it| is_local_address(it.ip())),
        resolved,
    }
}

fn describe_rows(findings: &[RowFinding]) -> Option<String> {
    let advice = match findings.first()?.is_gap() {
        true => {
            "The tables may rightly differ, because Aegis does not replicate parameterized or prepared \
             statements, transactions or query-builder writes. If your applications use any of these, keep \
             each node's rows. Otherwise, see \"Close a gap in replicated rows\" in docs/runbooks/missing-data.md"
        }
        false => {
            "Run `aegis-updates doctor` again when every node is serving and SQL writes have paused"
        }
    };
    let mut parts = Vec::from_iter(findings.iter().take(FINDINGS_MAX).map(ToString::to_string));
    if findings.len() > FINDINGS_MAX {
        parts.push(format!("and {} more", findings.len() - FINDINGS_MAX));
    }
    Some(format!("{}. {advice}", parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use aegis_updates_node::data::row_gaps::{Comparison, RowGaps, Tables};

    use super::*;

    #[test]
    fn different_rows_are_not_presented_as_a_certain_gap() {
        let describe = |here: u64, there: u64| {
            let tables = |rows: u64| Tables::from([("people".to_owned(), Ok(rows))]);
            let peers = [("n2".to_owned(), Ok(tables(there)))];
            let comparison = Comparison::between(&Ok(tables(here)), peers, &RowGaps::default());
            describe_rows(&comparison.findings())
        };
        assert_eq!(describe(3, 3), None);
        let text = describe(3, 2).unwrap();
        let (caveat, _) = text.split_once("Close a gap").unwrap();
        assert!(caveat.contains("parameterized"), "{text}");
        assert!(caveat.contains("keep each node's rows"), "{text}");
    }
}
