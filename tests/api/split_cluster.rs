//! Tests the status of a cluster whose hosts run different cluster versions. The state and the
//! leader's waits come from a real member, and each test says how the other hosts respond.

use std::sync::Arc;

use aegis_updates_api::member::{HostView, OtherVersion, StateRead};
use aegis_updates_api::summary::{Summary, SummaryInputs, Verdict};
use aegis_updates_cli::output::status::screen;
use aegis_updates_cluster::advice::wait::Wait;
use aegis_updates_server::testing::PlanningService as _;
use aegis_updates_testbed::in_process::fixtures::node_name;
use aegis_updates_testbed::in_process::rig::{Rig, TIMEOUT};
use aegis_updates_testbed::support::programs::assert_contains;
use aegis_updates_testbed::support::wait::wait_for;

use self::Daemon::{Down, Newer, Older, Same};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Daemon {
    Same,
    Older,
    Newer,
    Down,
}

impl Daemon {
    fn view(self) -> HostView {
        HostView {
            reachable: self == Same,
            other_version: match self {
                Older => Some(OtherVersion::Older),
                Newer => Some(OtherVersion::Newer),
                Same | Down => None,
            },
            ..HostView::default()
        }
    }
}

/// Summarizes a cluster in which every node is a voter. Without `leader_waits`, it has no leader.
fn summarize(rig: &Rig, daemons: &[Daemon], leader_waits: Option<Vec<Wait>>) -> Summary {
    let mut state = Arc::unwrap_or_clone(rig.state());
    state.head.membership.voters = state.nodes.values().map(|node| node.member).collect();
    let hosts = (1..).map(node_name).zip(daemons.iter().map(|it| it.view()));
    let inputs = SummaryInputs {
        cluster: "paper".to_owned(),
        hosts: hosts.collect(),
        has_leader: leader_waits.is_some(),
        waits: leader_waits.unwrap_or_default(),
        peer_error: Some("the error of any voter".to_owned()),
        wall_ms: 0,
    };
    let state_read = StateRead {
        state: Arc::new(state),
        stale_ms: None,
    };
    Summary::new(&state_read, inputs)
}

fn codes(summary: &Summary) -> Vec<&str> {
    summary.waits.iter().map(|wait| &*wait.code).collect()
}

fn text(summary: &Summary) -> String {
    screen(summary, false).join("\n")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_without_a_leader_names_the_hosts_of_another_version() {
    let rig = Rig::with_nodes(3).await;
    for (daemon, cause, row) in [
        (Older, "still run an older", "daemon is older"),
        (Newer, "run a newer", "daemon is newer"),
    ] {
        let summary = summarize(&rig, &[Same, daemon, daemon], None);
        assert_eq!(summary.verdict, Verdict::NoQuorum);
        assert_eq!(codes(&summary), ["upgrade_unfinished"]);
        let headline = format!("node-2, node-3 {cause} aegis-updates");
        assert!(summary.headline.starts_with(&headline), "{summary:?}");
        assert_eq!(summary.nodes[1].doing, row);
        assert_eq!(summary.nodes[2].other_version, daemon.view().other_version);
        let text = text(&summary);
        assert!(!text.contains("cluster recover"), "{text}");
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_is_advised_only_if_the_upgrade_cannot_restore_the_quorum() {
    let rig = Rig::with_nodes(5).await;
    for (daemons, silent, advises_recovery) in [
        ([Same, Older, Older, Down, Down], "node-4, node-5", false),
        ([Same, Same, Older, Down, Down], "node-4, node-5", false),
        (
            [Same, Older, Down, Down, Down],
            "node-3, node-4, node-5",
            true,
        ),
    ] {
        let summary = summarize(&rig, &daemons, None);
        assert_eq!(codes(&summary), ["upgrade_unfinished", "no_quorum"]);
        let detail = format!("no response from {silent}");
        assert_eq!(summary.waits[1].detail, detail);
        let text = text(&summary);
        assert_eq!(text.contains("cluster recover"), advises_recovery, "{text}");
    }
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_does_not_take_an_older_host_for_a_lost_one() {
    let rig = Rig::with_nodes(3).await;
    rig.send_health_samples();
    let explain = async || rig.member_service.explain().await.unwrap();
    let silent = |waits: &[Wait]| {
        let waits = waits.iter().filter(|wait| wait.code == "daemon_silent");
        Vec::from_iter(waits.filter_map(|wait| wait.subject.clone()))
    };
    let misses_all = async || Some(explain().await).filter(|waits| silent(waits).len() == 3);
    let mut waits = wait_for(TIMEOUT, "the leader misses every report", misses_all).await;
    for node in [2, 3].map(node_name) {
        let wait = Wait::transient("slot_held_by_silent", &node, "it holds a slot");
        waits.push(wait.help_lost_host(&node));
    }

    let summary = summarize(&rig, &[Same, Older, Down], Some(waits));
    assert_eq!(summary.verdict, Verdict::Attention);
    assert_eq!(summary.headline, "node-2 still runs an older aegis-updates");
    assert_eq!(silent(&summary.waits), ["node-1", "node-3"]);
    assert_eq!(summary.nodes[1].doing, "daemon is older");
    assert_eq!(summary.nodes[2].doing, "daemon unreachable");
    let document = serde_json::to_string(&summary).unwrap();
    assert_contains(
        &document,
        &["cluster remove node-3", r#""other_version":"older""#],
    );
    assert!(!document.contains("remove node-2"), "{document}");

    // A cluster that is otherwise in order is not OK either.
    let summary = summarize(&rig, &[Same, Same, Older], Some(Vec::new()));
    assert_eq!(summary.verdict, Verdict::Attention);
    rig.shutdown().await;
}
