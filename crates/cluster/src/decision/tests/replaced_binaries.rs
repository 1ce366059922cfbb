//! Tests the advice for a binary that was replaced while its database kept running.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::UnreadableData;
use aegis_updates_model::fleet::view::Liveness;
use aegis_updates_model::plans::plan::Status;

use super::fixture::Fixture;
use crate::advice::attention::explain;
use crate::advice::wait::{Wait, WaitKind};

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

#[test]
fn crash_into_the_shared_release_is_not_blamed_on_an_outside_change() {
    for (running, is_permitted, is_blamed) in [
        ("new", false, false),
        ("new", true, true),
        ("packaged", false, true),
    ] {
        let mut fixture = Fixture::with_nodes(3);
        fixture.plan().status = Status::Cancelled;
        replace(&mut fixture, 2, running.as_bytes());
        let node = fixture.node(2);
        node.database.digest = node.database.installed;
        let name = node.name.clone();
        fixture.plan().nodes.get_mut(&name).unwrap().permitted = is_permitted;
        let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
            panic!("the host should have a recent sample");
        };
        std::sync::Arc::make_mut(sample).remarks.shared_binary = Some("/opt/db".to_owned());
        let waits = explain(&fixture.state, &fixture.view);
        let wait = waits.iter().find(|wait| wait.code == "drifted").unwrap();
        assert_eq!(wait.detail.contains("outside aegis-updates"), is_blamed);
        assert_eq!(wait.detail.contains("shared binary /opt/db"), !is_blamed);
        assert_eq!(wait.help[0].command, "aegis-updates node accept n2");
    }
}

#[test]
fn node_accept_is_not_offered_until_the_host_has_examined_the_binary() {
    for (examined, is_offered) in [
        (None, true),
        (Some(&["old"][..]), false),
        (Some(&["old", "packaged"]), true),
    ] {
        let mut fixture = Fixture::with_nodes(3);
        fixture.plan().status = Status::Cancelled;
        replace(&mut fixture, 2, b"packaged");
        let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
            panic!("the host should have a recent sample");
        };
        let digest = |name: &&str| Digest::of(name.as_bytes());
        let data = &mut std::sync::Arc::make_mut(sample).remarks.data;
        data.examined_binaries = examined.map(|names| names.iter().map(digest).collect());
        let waits = explain(&fixture.state, &fixture.view);
        let mut help = waits.iter().flat_map(|wait| &wait.help);
        let offers = help.any(|it| it.command.contains("node accept"));
        assert_eq!(offers, is_offered, "{examined:?}");
    }
}

/// Puts `old` on n2 after a roll of `new`, with the host's report that it cannot read the documents.
fn downgraded(running: &[u8]) -> Fixture {
    let mut fixture = Fixture::with_nodes(3);
    fixture.plan().status = Status::Cancelled;
    replace(&mut fixture, 2, b"old");
    fixture.node(2).database.digest = Some(Digest::of(running));
    let Liveness::Recent { sample, .. } = &mut fixture.host(2).liveness else {
        panic!("the host should have a recent sample");
    };
    let models = ["documents".to_owned()].into();
    let found = UnreadableData::new(Digest::of(b"old"), Digest::of(b"new"), models);
    std::sync::Arc::make_mut(sample).remarks.data.unreadable = Some(found);
    fixture
}

/// Returns the wait for unreadable data, and fails if any advice accepts or rolls the older file.
fn unreadable_wait(fixture: &Fixture) -> Wait {
    let waits = explain(&fixture.state, &fixture.view);
    for help in waits.iter().flat_map(|wait| &wait.help) {
        let command = &help.command;
        let is_harmful = command.contains("node accept") || command.contains("--file");
        assert!(!is_harmful, "{command}");
    }
    let mut waits = waits.into_iter();
    let wait = waits.find(|wait| wait.code == "data_unreadable").unwrap();
    assert_eq!(wait.kind, WaitKind::NeedsPerson);
    assert!(wait.detail.contains("cannot read the documents"));
    assert!(wait.detail.contains("creating a collection again"));
    wait
}

#[test]
fn installed_binary_that_cannot_read_the_data_is_replaced_and_not_rolled() {
    let wait = unreadable_wait(&downgraded(b"new"));
    let commands = Vec::from_iter(wait.help.iter().map(|help| &help.command));
    assert_eq!(commands, ["aegis-updates restart --nodes n2 --allow-drift"]);
}

#[test]
fn running_binary_that_cannot_read_the_data_is_reported_after_node_accept() {
    let mut fixture = downgraded(b"old");
    let roll = "aegis-updates roll 1.1.0 --allow-drift --nodes n2";
    assert_eq!(unreadable_wait(&fixture).help[0].command, roll);
    fixture.node(2).drift = None;
    let wait = unreadable_wait(&fixture);
    let commands = Vec::from_iter(wait.help.iter().map(|help| &help.command));
    let give_up = "aegis-updates restart --nodes n2 --accept-loss documents";
    assert_eq!(commands, [roll, give_up]);
}
