//! Tests how `apply` validates a permit, the short lease that a host needs before a disruptive
//! step. It must come from the node's own host, and a drain permit also needs a recent grant from
//! the current term.
//!
//! A grant is the leader's decision to disrupt a node. The first argument of `rejection` is the
//! proposing member.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader. `TestCluster::rolling`
//! starts a plan whose release every node has downloaded.

use aegis_updates_model::base::limits::GRANT_AGE_MAX;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::{Command, OpenTerm, PausePlan, Purpose};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::test_log::{PLAN, TestCluster, name};

/// Returns a running plan in which `n2` has a grant but no permit yet.
fn granted() -> TestCluster {
    let mut cluster = TestCluster::rolling(3, Strategy::default());
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    cluster
}

#[test]
fn permit_for_another_host_is_rejected() {
    let cluster = granted();
    let foreign = Refusal::ForeignReport { node: name(2) };
    assert_eq!(
        cluster.rejection(3, cluster.permit_request(2, PermitKind::Drain)),
        Some(foreign)
    );
    assert_eq!(
        cluster.rejection(2, cluster.permit_request(2, PermitKind::Drain)),
        None
    );
}

#[test]
fn drain_permit_requires_recent_grant_in_same_term() {
    let mut cluster = granted();
    // The grant's age is measured in `run_ms`, the replicated clock for timeouts.
    cluster.state.head.clock.run_ms += GRANT_AGE_MAX.0;
    assert_eq!(
        cluster.rejection(2, cluster.permit_request(2, PermitKind::Drain)),
        None
    );
    cluster.state.head.clock.run_ms += 1;
    let node = name(2);
    let too_old = Refusal::GrantTooOld { node };
    assert_eq!(
        cluster.rejection(2, cluster.permit_request(2, PermitKind::Drain)),
        Some(too_old)
    );
    // Start a new Raft term, once before and once after the drain permit.
    let mut cluster = granted();
    let mut permitted = cluster.fork();
    permitted.permit(2, PermitKind::Drain).unwrap();
    for cluster in [&mut cluster, &mut permitted] {
        cluster.term += 1;
        cluster.apply_as_leader(Command::OpenTerm(OpenTerm { idle_ms: None }));
    }
    let of_old_term = Refusal::GrantOfOldTerm { node: name(2) };
    assert_eq!(
        cluster.rejection(2, cluster.permit_request(2, PermitKind::Drain)),
        Some(of_old_term)
    );
    // After the drain permit, the update continues under the next leader regardless of the grant's
    // age.
    permitted.state.head.clock.run_ms += GRANT_AGE_MAX.0 + 1;
    assert_eq!(
        permitted.rejection(2, permitted.permit_request(2, PermitKind::Restart)),
        None
    );
}

#[test]
fn permit_must_be_ordered_new_and_unpaused() {
    let mut cluster = granted();
    let node = || name(2);
    // The restart permit must follow the drain permit.
    let out_of_order = Refusal::PermitOutOfOrder { node: node() };
    assert_eq!(
        cluster.rejection(2, cluster.permit_request(2, PermitKind::Restart)),
        Some(out_of_order)
    );
    let mut paused = cluster.fork();
    paused
        .apply_as_operator(Command::PausePlan(PausePlan { plan: PLAN }))
        .unwrap();
    let not_in_progress = Refusal::PlanNotInProgress { plan: PLAN };
    assert_eq!(
        paused.rejection(2, paused.permit_request(2, PermitKind::Drain)),
        Some(not_in_progress)
    );
    cluster.permit(2, PermitKind::Drain).unwrap();
    let repeated = Refusal::PermitRepeated { node: node() };
    assert_eq!(
        cluster.rejection(2, cluster.permit_request(2, PermitKind::Drain)),
        Some(repeated)
    );
}
