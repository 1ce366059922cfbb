//! Tests the rotation of the certificate authority (CA) that signs member certificates.
//!
//! Members first trust the new CA, then present certificates from it, and finally drop the old CA.
//! Each phase starts only after every member has completed the previous one.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::ca_rotation::{Phase, Step};

use crate::state_machine::commands::{AdvanceCaRotation, Command, StartCaRotation};
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{TestCluster, name};

fn start_rotation(ca_name: &str) -> Command {
    Command::StartCaRotation(StartCaRotation {
        certificate_pem: ca_name.to_owned(),
        authority: Digest::of(ca_name.as_bytes()),
    })
}

fn step(ca_name: &str, phase: Phase) -> Step {
    let authority = Digest::of(ca_name.as_bytes());
    Step {
        ca_digest: authority,
        phase,
    }
}

/// Builds the leader's command that completes `step`, which the `ready` nodes have finished.
fn advance(step: Step, ready: &[u64]) -> Command {
    let ready = ready.iter().map(|number| name(*number)).collect();
    Command::AdvanceCaRotation(AdvanceCaRotation { step, ready })
}

fn current_step(cluster: &TestCluster) -> Option<Step> {
    cluster
        .state
        .head
        .ca_rotation
        .as_ref()
        .map(|rotation| rotation.step)
}

#[test]
fn phase_advances_only_when_all_members_are_ready() {
    let mut cluster = TestCluster::with_nodes(3);
    assert_eq!(
        cluster.apply_as_operator(start_rotation("a")),
        Ok(Reply::Done)
    );
    for phase in [Phase::Trust, Phase::Present, Phase::DropOld] {
        let step = step("a", phase);
        assert_eq!(current_step(&cluster), Some(step));
        // `n3` is missing, because it joined after the leader's check or was unreachable.
        assert!(cluster.is_stale(advance(step, &[1, 2])));
        cluster.apply_as_leader(advance(step, &[1, 2, 3]));
        assert!(
            cluster.is_stale(advance(step, &[1, 2, 3])),
            "a phase should advance only once"
        );
    }
    assert_eq!(current_step(&cluster), None);
    assert_eq!(
        cluster.apply_as_operator(start_rotation("b")),
        Ok(Reply::Done)
    );
}

/// The new CA's key may be lost with the only host that held it, so it can be replaced at first.
/// Once members present its certificates, it cannot.
#[test]
fn new_ca_is_replaceable_only_during_trust_phase() {
    let mut cluster = TestCluster::with_nodes(3);
    cluster.apply_as_operator(start_rotation("lost")).unwrap();
    assert_eq!(
        cluster.apply_as_operator(start_rotation("a")),
        Ok(Reply::Done)
    );
    assert!(cluster.is_stale(advance(step("lost", Phase::Trust), &[1, 2, 3])));
    assert_eq!(
        cluster.apply_as_operator(start_rotation("a")),
        Ok(Reply::Unchanged)
    );
    cluster.apply_as_leader(advance(step("a", Phase::Trust), &[1, 2, 3]));
    assert_eq!(
        cluster.apply_as_operator(start_rotation("b")),
        Ok(Reply::Unchanged)
    );
    assert_eq!(current_step(&cluster), Some(step("a", Phase::Present)));
}
