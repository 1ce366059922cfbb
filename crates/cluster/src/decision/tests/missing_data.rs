//! Tests that a plan ends although a node with missing data holds one of its slots.

use std::sync::Arc;

use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::progress::Status;

use super::fixture::Fixture;
use crate::decision::decide::reason_for;

#[test]
fn stopped_plan_skips_a_node_that_cannot_return_to_rotation() {
    let cancel: fn(&mut Fixture) = |it| it.plan().cancelling = true;
    let cancel_download: fn(&mut Fixture) = |it| {
        it.progress(2).status = Status::Staging;
        it.plan().cancelling = true;
    };
    for stop in [cancel, cancel_download, Fixture::begin_rollback] {
        let mut fixture = Fixture::with_nodes(3);
        fixture.give_slot(2);
        fixture.progress(2).permitted = true;
        stop(&mut fixture);
        assert_eq!(fixture.decide().proposal, None);

        let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
            panic!("the host should have a recent sample");
        };
        Arc::make_mut(sample).remarks.data.missing = ["sql".to_owned()].into();
        let skip = fixture.decide().proposal.unwrap();
        assert!(reason_for(&fixture.state, &skip).is_some());
        fixture.commit(skip);
        assert!(fixture.plan().status.is_final());
        assert!(fixture.node(2).slot.is_some());
    }
}
