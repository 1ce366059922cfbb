//! The node list in `status`. A small cluster gets one line per node. In a large cluster, nodes
//! with the same state and version are counted, and only the exceptions are named.

use std::collections::BTreeMap;

use aegis_updates_api::summary::NodeState;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::plans::version::truncate;

/// Up to this many nodes are listed individually, which fits on one screen with the headline.
const MAX_UNGROUPED_NODES: usize = 15;
/// In a larger cluster, groups of up to this many nodes are still listed individually.
const MAX_EXPANDED_GROUP: usize = 3;

/// Renders the node list as aligned columns: name, version and current activity.
pub(crate) fn lines(nodes: &[NodeState]) -> Vec<String> {
    let rows = if nodes.len() <= MAX_UNGROUPED_NODES {
        nodes.iter().map(row).collect()
    } else {
        grouped(nodes)
    };
    let name_width = rows.iter().map(|[name, ..]| name.len()).max().unwrap_or(0);
    let version_width = rows
        .iter()
        .map(|[_, version, _]| version.len())
        .max()
        .unwrap_or(0);
    let line = |[name, version, doing]: &[String; 3]| {
        format!("  {name:name_width$}  {version:version_width$}  {doing}")
    };
    rows.iter().map(line).collect()
}

/// Groups nodes by state and version, smallest group first. Serving nodes come last.
fn grouped(nodes: &[NodeState]) -> Vec<[String; 3]> {
    let mut groups: BTreeMap<(&str, String), Vec<&NodeState>> = BTreeMap::new();
    for node in nodes {
        groups
            .entry((&node.doing, version(node)))
            .or_default()
            .push(node);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| (group.iter().all(|it| it.is_serving), group.len()));
    let rows = groups
        .into_iter()
        .flat_map(|((doing, version), group)| match group.len() {
            ..=MAX_EXPANDED_GROUP => group.into_iter().map(row).collect(),
            count => vec![[format!("{count} nodes"), version, doing.to_owned()]],
        });
    rows.collect()
}

/// Returns a node's name, version and activity. The activity ends with its remaining time or else
/// its elapsed time, if that is at least a second.
fn row(node: &NodeState) -> [String; 3] {
    let duration = node.for_ms.filter(|for_ms| *for_ms >= 1_000);
    let duration = match node.left_ms.filter(|left_ms| *left_ms >= 1_000) {
        Some(left_ms) => format!(" ({} left)", format_duration(left_ms)),
        None => duration.map_or_else(String::new, |for_ms| {
            format!(" ({})", format_duration(for_ms))
        }),
    };
    [
        node.node.to_string(),
        version(node),
        format!("{}{duration}", node.doing),
    ]
}

/// The stored state can hold a version of any length, and `format!` panics on a width above 65,535.
fn version(node: &NodeState) -> String {
    node.version.as_deref().map_or("-", truncate).to_owned()
}

#[test]
fn large_cluster_lists_exceptions_first() {
    // Of 1,000 nodes, the first 400 are updated and one is unhealthy.
    let node = |number| NodeState {
        node: format!("db{number}").parse().unwrap(),
        version: Some(if number < 400 { "1.1.0" } else { "1.0.0" }.to_owned()),
        doing: if number == 977 {
            "unhealthy"
        } else {
            "serving"
        }
        .to_owned(),
        is_serving: number != 977,
        awaits_report: false,
        is_failing: false,
        in_balancer: None,
        marked_down: false,
        other_version: None,
        for_ms: None,
        left_ms: None,
    };
    let expected = [
        "  db977      1.0.0  unhealthy",
        "  400 nodes  1.1.0  serving",
        "  599 nodes  1.0.0  serving",
    ];
    assert_eq!(lines(&(0..1_000).map(node).collect::<Vec<_>>()), expected);
}

#[test]
fn long_version_is_truncated() {
    let node = NodeState {
        node: "db1".parse().unwrap(),
        version: Some("1".repeat(900_000)),
        doing: "serving".to_owned(),
        is_serving: true,
        awaits_report: false,
        is_failing: false,
        in_balancer: None,
        marked_down: false,
        other_version: None,
        for_ms: None,
        left_ms: None,
    };
    assert_eq!(
        lines(&[node]),
        [format!("  db1  {}  serving", "1".repeat(255))]
    );
}
