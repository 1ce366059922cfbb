//! Tests the advice for a binary that was replaced while its database kept running.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::plan::Status;

use super::fixture::Fixture;
use crate::advice::attention::explain;

fn replace(fixture: &mut Fixture, number: u64, binary: &[u8]) {
    let node = fixture.node(number);
    node.database.digest = Some(Digest::of(b"old"));
    node.database.installed = Some(Digest::of(binary));
    node.drift = Some("replaced".to_owned());
}

fn suggested_rolls(fixture: &Fixture) -> Vec<String> {
    let waits = explain(&fixture.state, &fixture.view).into_iter();
    let commands = waits.flat_map(|wait| wait.help).map(|help| help.command);
    commands.filter(|it| it.contains("--file")).collect()
}

#[test]
fn one_roll_is_suggested_per_binary_once_no_plan_is_active() {
    let mut fixture = Fixture::with_nodes(3);
    replace(&mut fixture, 1, b"packaged");
    replace(&mut fixture, 2, b"packaged");
    replace(&mut fixture, 3, b"new");
    assert!(suggested_rolls(&fixture).is_empty());
    fixture.plan().status = Status::Cancelled;
    let expected = [
        "aegis-updates roll VERSION --file FILE --allow-drift --nodes n1,n2",
        "aegis-updates roll 1.1.0 --file FILE --allow-drift --nodes n3",
    ];
    assert_eq!(suggested_rolls(&fixture), expected);
}

#[test]
fn roll_is_suggested_until_an_accepted_binary_runs() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Cancelled;
    replace(&mut fixture, 2, b"packaged");
    let node = fixture.node(2);
    (node.drift, node.accepted_digest) = (None, node.database.installed);
    assert_eq!(suggested_rolls(&fixture).len(), 1);
    fixture.node(2).database.digest = Some(Digest::of(b"packaged"));
    assert!(suggested_rolls(&fixture).is_empty());
}

#[test]
fn drift_does_not_hide_a_start_from_the_shared_binary() {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Cancelled;
    replace(&mut fixture, 2, b"new");
    let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
        panic!("the host should have a recent sample");
    };
    let problem = "the database was started from the shared binary";
    std::sync::Arc::make_mut(sample).remarks.problem = Some(problem.to_owned());
    let waits = explain(&fixture.state, &fixture.view);
    let wait = waits.iter().find(|wait| wait.code == "drifted").unwrap();
    assert!(wait.detail.ends_with(problem), "{}", wait.detail);
    assert!(wait.help[0].command.ends_with("--allow-drift --nodes n2"));
}
