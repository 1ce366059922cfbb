//! Tests of the checks that the leader repeats when a host requests a permit for a disruptive step.
//!
//! In the fixture, node 1 is the leader.

use aegis_updates_model::base::limits::CACHE_BARRIER_MAX;
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::{Status, Step};

use super::fixture::{Fixture, name};
use crate::decision::permit::{cache_barrier, check_permit};
use crate::state_machine::refusal::Refusal;

/// Checks a drain permit for the node's newest assigned work.
fn request_permit(fixture: &Fixture, number: u64) -> Result<(), Refusal> {
    let name = name(number);
    let permit = Permit {
        generation: fixture.state.node(&name).expect("a node").generation,
        kind: PermitKind::Drain,
        attempt: 1,
    };
    check_permit(&fixture.state, &fixture.view, &name, &permit)
}

fn blocking_gate(fixture: &Fixture, number: u64) -> Option<Gate> {
    match request_permit(fixture, number) {
        Err(Refusal::GateShut { blocked }) => Some(blocked.gate),
        _ => None,
    }
}

/// Commits the next proposal, and asserts that it is a grant for this node.
fn commit_grant(mut fixture: Fixture, number: u64) -> Fixture {
    let proposed = fixture.decide().proposal.expect("a grant");
    fixture.commit(proposed);
    let name = name(number);
    let node = fixture.state.node(&name).expect("a node");
    assert!(node.intent.is_some(), "node {number} got no grant");
    fixture
}

#[test]
fn permit_requires_leader_of_opened_term() {
    let fixture = || commit_grant(Fixture::with_nodes(3), 2);
    assert_eq!(request_permit(&fixture(), 2), Ok(()));
    let mut follower = fixture();
    follower.view.is_leader = false;
    let mut newer_term = fixture();
    newer_term.view.term += 1;
    let mut unopened = fixture();
    unopened.state.head.term.opened = false;
    for fixture in [follower, newer_term, unopened] {
        assert_eq!(request_permit(&fixture, 2), Err(Refusal::NotTheLeader));
    }
}

#[test]
fn update_permit_rechecks_quorum_voters_and_databases() {
    let fixture = || commit_grant(Fixture::with_nodes(3), 2);
    let mut no_quorum_ack = fixture();
    no_quorum_ack.view.quorum_ack_age = None;
    assert_eq!(blocking_gate(&no_quorum_ack, 2), Some(Gate::Quorum));
    let mut behind = fixture();
    behind.set_lagging(3);
    assert_eq!(blocking_gate(&behind, 2), Some(Gate::Members));
    let mut unhealthy = fixture();
    unhealthy.set_unhealthy(3, 0);
    assert_eq!(blocking_gate(&unhealthy, 2), Some(Gate::Databases));
}

#[test]
fn rollback_permit_checks_databases_unless_node_is_unhealthy() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.mark_updated([2]);
    fixture.begin_rollback();
    let mut fixture = commit_grant(fixture, 2);
    assert_eq!(request_permit(&fixture, 2), Ok(()));
    fixture.set_unhealthy(3, 0);
    assert_eq!(blocking_gate(&fixture, 2), Some(Gate::Databases));
    fixture.set_unhealthy(2, 0);
    assert_eq!(request_permit(&fixture, 2), Ok(()));
    fixture.view.quorum_ack_age = None;
    assert_eq!(blocking_gate(&fixture, 2), Some(Gate::Quorum));
}

/// The cache barrier delays a restart until the other members have applied the log up to the latest
/// cache invalidation. Here `n3` has applied index 6.
#[test]
fn cache_barrier_waits_for_lagging_members_until_timeout() {
    let with_lagging_member = || {
        let mut fixture = commit_grant(Fixture::with_nodes(3), 2);
        fixture.view.hosts.get_mut(&name(3)).unwrap().applied = Some(6);
        fixture
    };
    let is_blocked = |fixture: &Fixture, required_index| {
        cache_barrier(&fixture.state, &fixture.view, &name(2), required_index).is_err()
    };
    assert!(is_blocked(&with_lagging_member(), 7) && !is_blocked(&with_lagging_member(), 6));
    // An unreachable member is ignored.
    let mut unreachable = with_lagging_member();
    unreachable.view.hosts.get_mut(&name(3)).unwrap().liveness = Liveness::Unknown;
    assert!(!is_blocked(&unreachable, 7));
    // The timeout counts only in the `Swapping` step.
    let mut past_timeout = with_lagging_member();
    past_timeout.state.head.clock.run_ms += CACHE_BARRIER_MAX.0 + 1;
    assert!(
        is_blocked(&past_timeout, 7),
        "time spent draining must not count against the barrier's timeout"
    );
    let step = Some(Step::Swapping);
    past_timeout.plan().nodes.get_mut(&name(2)).unwrap().status = Status::Updating { step };
    assert!(!is_blocked(&past_timeout, 7));
}
