//! Tests that the leader advances a rotation of the certificate authority (CA) only once every
//! member has completed the current phase, regardless of active plans. It runs on an in-memory
//! cluster state (`Fixture`).

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::ca_rotation::{CaRotation, Phase, Step};

use super::fixture::{Fixture, name};
use crate::advice::attention::ca_rotation_wait;
use crate::state_machine::commands::{AdvanceCaRotation, Command};

#[test]
fn rotation_waits_for_unreachable_or_lagging_members() {
    let authority = Digest::of(b"new");
    let (previous_step, step) = (Phase::Trust, Phase::Present);
    let [previous_step, step] = [previous_step, step].map(|phase| Step {
        ca_digest: authority,
        phase,
    });
    let mut fixture = Fixture::with_nodes(3);
    // A plan that is being cancelled proposes nothing, which leaves only the rotation.
    fixture.plan().cancelling = true;
    fixture.state.head.ca_rotation = Some(CaRotation {
        certificate_pem: String::new(),
        step,
    });
    // Every member has completed the phase, so the rotation advances.
    for number in 1..=3 {
        fixture.host(number).ca_rotation_step = Some(step);
    }
    let advance = Command::AdvanceCaRotation(AdvanceCaRotation {
        step,
        ready: [1, 2, 3].map(name).into(),
    });
    assert_eq!(fixture.decide().proposal, Some(advance));
    // `n2` is one phase behind and `n3` is unreachable, so it waits for both.
    fixture.host(2).ca_rotation_step = Some(previous_step);
    fixture.set_unreachable(3, 0);
    assert_eq!(fixture.decide().proposal, None);
    let wait = ca_rotation_wait(&fixture.state, &fixture.view).unwrap();
    assert!(wait.detail.ends_with("yet: n2, n3"), "{}", wait.detail);
}
