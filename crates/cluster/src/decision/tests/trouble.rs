//! Tests the reports of nodes that fail outside a plan, and the advice on notification receivers.

use aegis_updates_model::fleet::view::Host;
use aegis_updates_model::plans::plan::Status;

use super::data_advice::{cluster, sample};
use super::fixture::{Fixture, name};
use crate::advice::attention::explain;
use crate::decision::trouble::changes;
use crate::journal::node_trouble::NodeTrouble::{self, Crashing, Unhealthy, Unreachable};

/// Commits the changes, which must all concern n2, and returns them.
fn report(fixture: &mut Fixture) -> Vec<Option<NodeTrouble>> {
    let found = changes(&fixture.state, &fixture.view);
    for change in &found {
        assert_eq!(change.node, name(2));
        fixture.commit(change.clone().into());
    }
    found.iter().map(|it| it.trouble).collect()
}

fn fail(fixture: &mut Fixture, trouble: NodeTrouble) {
    match trouble {
        Unreachable => fixture.set_unreachable(2, 30_000),
        Unhealthy => fixture.set_unhealthy(2, 30_000),
        Crashing => sample(fixture, 2).remarks.recent_crashes = 2,
    }
}

#[test]
fn failure_and_recovery_are_each_reported_once_across_leaders() {
    for trouble in [Unreachable, Unhealthy, Crashing] {
        let mut fixture = cluster(3, Status::Completed);
        let healthy = fixture.host(2).clone();
        assert_eq!(report(&mut fixture), []);
        fail(&mut fixture, trouble);
        assert_eq!(report(&mut fixture), [Some(trouble)]);
        assert_eq!(report(&mut fixture), []);
        // A new leader has no sample yet.
        *fixture.host(2) = Host::default();
        assert_eq!(report(&mut fixture), []);
        *fixture.host(2) = healthy;
        assert_eq!(report(&mut fixture), [None]);
        assert_eq!(report(&mut fixture), []);
    }
}

#[test]
fn short_outage_and_node_of_a_plan_are_not_reported() {
    let mut fixture = cluster(3, Status::Completed);
    sample(&mut fixture, 2).remarks.recent_crashes = 1;
    assert_eq!(report(&mut fixture), []);
    fixture.set_unreachable(2, 29_000);
    assert_eq!(report(&mut fixture), []);
    fixture.set_unhealthy(2, 29_000);
    assert_eq!(report(&mut fixture), []);

    let mut fixture = cluster(3, Status::InProgress);
    fail(&mut fixture, Unreachable);
    assert_eq!(report(&mut fixture), []);
}

#[test]
fn voter_that_lacks_a_receiver_is_named() {
    let mut fixture = cluster(3, Status::Completed);
    let subjects = |fixture: &Fixture| {
        let waits = explain(&fixture.state, &fixture.view).into_iter();
        let waits = waits.filter(|it| it.code == "receivers_missing");
        Vec::from_iter(waits.filter_map(|it| it.subject))
    };
    sample(&mut fixture, 1).remarks.receivers = Some(vec!["slack".to_owned()]);
    assert!(subjects(&fixture).is_empty());
    sample(&mut fixture, 2).remarks.receivers = Some(vec!["slack".to_owned()]);
    sample(&mut fixture, 3).remarks.receivers = Some(Vec::new());
    assert_eq!(subjects(&fixture), ["n3"]);
}
