//! Healthy hosts that carry out each intent at once.

use aegis_updates_cluster::decision::decide::decide;
use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::test_log::{TestCluster, healthy, name, updated};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::fleet::view::{ClusterView, Host, Liveness, Sample, Voter};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::spec::Binary;

use super::history::NODES;

/// Several times what a plan for three nodes needs.
const ROUNDS_MAX: usize = 50;

/// Returns the leader's next command.
pub fn proposal(cluster: &TestCluster) -> Option<Command> {
    let mut view = ClusterView {
        local_member: Some(MemberId(1)),
        is_leader: true,
        term: cluster.term,
        quorum_ack_age: Some(Millis(50)),
        ..ClusterView::default()
    };
    for node in cluster.state.nodes.values() {
        view.voters.insert(node.member, Voter { caught_up: true });
        view.clocks.insert(node.member, cluster.wall_ms);
        view.hosts.insert(node.name.clone(), reachable_host(node));
    }
    decide(&cluster.state, &view).proposal
}

/// Runs the leader and the hosts until the active plan has ended.
pub fn finish_plan(cluster: &mut TestCluster) {
    for _ in 0..ROUNDS_MAX {
        // The only leader is n1, so its node is updated without a leadership transfer.
        cluster.state.head.term.handoff_failed = true;
        for number in NODES {
            match work(cluster, number) {
                // The node waits at a barrier of a hard fork.
                Ok(()) | Err(Refusal::NotInStep { .. }) => {}
                Err(refusal) => panic!("n{number}: {refusal}"),
            }
        }
        if cluster.state.active_plan().is_none() {
            return;
        }
        if let Some(command) = proposal(cluster) {
            cluster.apply_as_leader(command);
        }
    }
    panic!("the plan does not end: {:#?}", cluster.state.active_plan());
}

pub fn running_binary(node: &Node) -> Binary {
    Binary {
        version: node.database.version.clone().unwrap(),
        digest: node.database.digest.unwrap(),
    }
}

fn work(cluster: &mut TestCluster, number: u64) -> Result<(), Refusal> {
    let node = &cluster.state.nodes[&name(number)];
    let Some(intent) = node.intent.as_ref().filter(|_| node.result.is_none()) else {
        return Ok(());
    };
    let rollback_target = running_binary(node);
    let is_drained = node.open_permit(PermitKind::Drain).is_some();
    let (outcome, used_restart_permit) = match intent.goal.clone() {
        Goal::Stage { target, .. } => {
            let outcome = match target == rollback_target {
                true => IntentResult::AlreadyOnTarget,
                false => IntentResult::Staged,
            };
            cluster.report(number, Report::Preflight { rollback_target })?;
            (outcome, false)
        }
        Goal::Update { target, .. } => {
            if !is_drained {
                cluster.permit(number, PermitKind::Drain)?;
                cluster.report(number, Report::Entered(Step::Swapping))?;
            }
            cluster.permit(number, PermitKind::Restart)?;
            cluster.node(number).database = healthy(target);
            (updated(), true)
        }
        goal => panic!("a healthy node has the goal {goal:?}"),
    };
    let finished = Report::Finished {
        outcome,
        used_restart_permit,
    };
    cluster.report(number, finished).map(drop)
}

fn reachable_host(node: &Node) -> Host {
    let sample = Sample {
        healthy: true,
        has_response: true,
        is_health_unknown: false,
        version: node.database.version.clone(),
        digest: node.database.digest,
        ready: true,
        drained: false,
        safe_to_stop: Ok(()),
        disk_free_bytes: 1 << 30,
        generation: node.generation,
        step: None,
        remarks: Default::default(),
        replication: None,
    };
    Host {
        liveness: Liveness::Recent {
            age: Millis(100),
            sample: sample.into(),
        },
        ..Host::default()
    }
}
