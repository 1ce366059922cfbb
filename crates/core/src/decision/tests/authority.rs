//! Tests that a CA rotation advances once every member has completed the phase, regardless of
//! active plans.

use super::table::{Table, name};
use crate::base::digest::Digest;
use crate::decision::authority::wait;
use crate::fleet::ca_replacement::{Phase, Replacement, Step};
use crate::state_machine::commands::{AdvanceAuthority, Command};

#[test]
fn who_is_silent_or_a_phase_behind_is_waited_for_and_named() {
    let authority = Digest::of(b"new");
    let (before, step) = (Phase::Trust, Phase::Show);
    let [before, step] = [before, step].map(|phase| Step { authority, phase });
    let mut table = Table::of(3);
    table.plan().cancelling = true;
    table.state.head.authority = Some(Replacement {
        certificate_pem: String::new(),
        step,
    });
    for number in 1..=3 {
        table.host(number).replaced = Some(step);
    }
    let advance = Command::AdvanceAuthority(AdvanceAuthority {
        step,
        ready: [1, 2, 3].map(name).into(),
    });
    assert_eq!(table.decide().proposal, Some(advance));
    table.host(2).replaced = Some(before);
    table.silence(3, 0);
    assert_eq!(table.decide().proposal, None);
    let wait = wait(&table.state, &table.view).unwrap();
    assert!(wait.detail.ends_with("yet: n2, n3"), "{}", wait.detail);
}
