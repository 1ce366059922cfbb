//! Tests of how the leader handles a loss of database quorum, and nodes that stay unhealthy or
//! unreachable.
//!
//! In the in-memory fixture, node 2 is named `n2`, and node 1 is the leader. The *notice* is the
//! time that an operator has to intervene before a loss of quorum rolls back every node. To *give
//! up* on a host is to propose `HandleUnreachable`, which pauses the plan or skips the node.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::plans::plan::{Direction, Scope, Status};
use aegis_updates_model::plans::progress::Status as NodeStatus;
use aegis_updates_model::plans::strategy::OnNodeFailure;

use super::fixture::{Fixture, GRACE_MS, name};
use crate::state_machine::commands::{
    Command, FailNode, HandleUnreachable, RecordQuorumLoss, Tick,
};

const PAST_GRACE_MS: u64 = GRACE_MS + 1;

/// Returns the databases that are down, if the leader proposes to record a loss of quorum.
fn proposed_quorum_loss(fixture: &Fixture) -> Option<Vec<String>> {
    match fixture.decide().proposal {
        Some(Command::RecordQuorumLoss(RecordQuorumLoss {
            down_nodes: down, ..
        })) => Some(down.iter().map(ToString::to_string).collect()),
        _ => None,
    }
}

#[test]
fn two_of_three_down_past_grace_loses_quorum() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.set_unhealthy(3, PAST_GRACE_MS);
    assert_eq!(proposed_quorum_loss(&fixture), None);
    fixture.set_unhealthy(2, GRACE_MS);
    assert_eq!(proposed_quorum_loss(&fixture), None);
    assert!(fixture.waits().contains(&"gate_quorum_loss".to_owned()));
    fixture.set_unhealthy(2, PAST_GRACE_MS);
    assert_eq!(
        proposed_quorum_loss(&fixture),
        Some(vec!["n2".to_owned(), "n3".to_owned()])
    );
}

#[test]
fn unreachable_host_counts_only_after_failed_probe() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.set_unhealthy(3, PAST_GRACE_MS);
    for (is_serving, is_lost) in [(None, false), (Some(true), false), (Some(false), true)] {
        fixture.set_unreachable(2, PAST_GRACE_MS);
        fixture.host(2).probe_result = is_serving;
        assert_eq!(
            proposed_quorum_loss(&fixture).is_some(),
            is_lost,
            "{is_serving:?}"
        );
    }
}

/// The grace period must count from the last successful probe, not from when the host became
/// unreachable.
#[test]
fn successful_probe_restarts_grace_period() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.set_unhealthy(3, PAST_GRACE_MS);
    fixture.set_unreachable(2, 2 * PAST_GRACE_MS);
    fixture.host(2).probe_result = Some(false);
    for (served_ago, is_lost) in [
        (None, true),
        (Some(GRACE_MS), false),
        (Some(PAST_GRACE_MS), true),
    ] {
        fixture.host(2).since_last_serving = served_ago.map(Millis);
        assert_eq!(
            proposed_quorum_loss(&fixture).is_some(),
            is_lost,
            "{served_ago:?}"
        );
    }
}

#[test]
fn loss_threshold_is_capped_at_majority() {
    let mut fixture = Fixture::with_nodes(5);
    fixture.set_unhealthy(4, PAST_GRACE_MS);
    fixture.set_unhealthy(5, PAST_GRACE_MS);
    assert_eq!(proposed_quorum_loss(&fixture), None);
    // A `min_available` above the majority does not raise the threshold.
    fixture.plan().strategy.min_available = Some(4);
    assert_eq!(proposed_quorum_loss(&fixture), None);
    fixture.set_unhealthy(3, PAST_GRACE_MS);
    assert_eq!(
        proposed_quorum_loss(&fixture).map(|down| down.len()),
        Some(3)
    );
    // One below the majority lowers it.
    fixture.plan().strategy.min_available = Some(1);
    assert_eq!(proposed_quorum_loss(&fixture), None);
}

#[test]
fn quorum_loss_is_recorded_once_even_while_paused() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.set_unhealthy(2, PAST_GRACE_MS);
    fixture.set_unhealthy(3, PAST_GRACE_MS);
    fixture.plan().status = Status::Paused {
        direction: Direction::Forward,
        quorum_lost: false,
    };
    assert!(proposed_quorum_loss(&fixture).is_some());
    fixture.plan().status = Status::Paused {
        direction: Direction::Forward,
        quorum_lost: true,
    };
    assert_eq!(proposed_quorum_loss(&fixture), None);
    fixture.plan().status = Status::InProgress;
    fixture.plan().rollback_notice_until_run_ms = Some(1);
    assert_eq!(proposed_quorum_loss(&fixture), None);
}

#[test]
fn unhealthy_updated_node_fails_except_during_quorum_loss() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2]);
    let grace = fixture.plan().strategy.deadlines.health_grace;
    fixture.set_unhealthy(2, grace.0);
    assert!(!matches!(
        fixture.decide().proposal,
        Some(Command::FailNode(_))
    ));
    fixture.set_unhealthy(2, grace.0 + 1);
    let failed = matches!(fixture.decide().proposal, Some(Command::FailNode(FailNode { node, .. })) if node == name(2));
    assert!(failed);
    // With a second database down, the quorum-loss handling applies instead.
    fixture.set_unhealthy(3, 1);
    assert!(!matches!(
        fixture.decide().proposal,
        Some(Command::FailNode(_))
    ));
}

#[test]
fn failure_during_notice_keeps_full_rollback() {
    let strategies = [OnNodeFailure::RollbackNode, OnNodeFailure::RollbackAll];
    for strategy in strategies.into_iter().chain([OnNodeFailure::Pause]) {
        let mut fixture = Fixture::with_nodes(3);
        fixture.mark_updated([2, 3]);
        fixture.plan().strategy.on_node_failure = strategy;
        // Each commit takes one second, so the notice expires at the second one.
        fixture.plan().rollback_notice_until_run_ms = Some(2_000);
        let grace = fixture.plan().strategy.deadlines.health_grace;
        fixture.set_unhealthy(2, grace.0 + 1);
        let proposal = fixture.decide().proposal;
        assert!(
            matches!(proposal, Some(Command::FailNode(_))),
            "{proposal:?}"
        );
        fixture.commit(proposal.unwrap());
        let status_and_notice = (
            fixture.plan().status.clone(),
            fixture.plan().rollback_notice_until_run_ms,
        );
        assert_eq!(
            status_and_notice,
            (Status::InProgress, Some(2_000)),
            "{strategy:?}"
        );
        // The notice expires, and every node is rolled back whatever the strategy.
        fixture.commit(Command::Tick(Tick { previous_ms: 1 }));
        let rollback_scope = fixture.plan().rollback.clone().map(|cause| cause.scope);
        assert_eq!(rollback_scope, Some(Scope::All), "{strategy:?}");
        assert_eq!(fixture.plan().status, Status::RollingBack);
    }
}

#[test]
fn unreachable_host_is_given_up_after_timeout() {
    let mut fixture = Fixture::with_nodes(3);
    let timeout = fixture.plan().strategy.unreachable_after;
    fixture.set_unreachable(2, timeout.0);
    // Mark the outage as already recorded, or the leader would propose that first.
    fixture.progress(2).unreachable_since_run_ms = Some(1);
    assert_eq!(fixture.decide().proposal, None);
    fixture.set_unreachable(2, timeout.0 + 1);
    let given_up = matches!(fixture.decide().proposal, Some(Command::HandleUnreachable(HandleUnreachable { node, .. })) if node == name(2));
    assert!(given_up);
    // A rollback never gives up on a host.
    fixture.begin_rollback();
    assert_eq!(fixture.decide().proposal, None);
    assert!(timeout > Millis::seconds(60));
}

#[test]
fn unreachable_host_is_given_up_only_if_blocking() {
    let given_up = |status: NodeStatus, holds_slot: bool| {
        let mut fixture = Fixture::with_nodes(3);
        fixture.progress(2).status = status;
        if holds_slot {
            fixture.give_slot(2);
        }
        let timeout = fixture.plan().strategy.unreachable_after;
        fixture.set_unreachable(2, timeout.0 + 1);
        matches!(
            fixture.decide().proposal,
            Some(Command::HandleUnreachable(_))
        )
    };
    let failed = NodeStatus::Failed {
        class: Class::HealthGateFailed,
        detail: String::new(),
    };
    assert!(given_up(NodeStatus::Pending, false));
    assert!(given_up(failed.clone(), true) && !given_up(failed, false));
    assert!(!given_up(NodeStatus::Updated, true));
}
