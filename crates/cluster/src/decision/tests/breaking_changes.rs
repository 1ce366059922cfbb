//! Tests of rolls across a signed hard fork or change of data format. The nodes run 1.1.0, and the
//! repository offers 1.2.0.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::Strategy;
use serde_json::{Map, json};

use super::automatic::{idle_cluster, starts_roll};
use super::fixture::Fixture;
use crate::advice::attention::explain;
use crate::restrictions::lifted_from_repository;
use crate::state_machine::commands::{Command, RollNewest};
use crate::state_machine::refusal::Refusal;

/// Each release is a version and the manifest's flag that is set.
fn declaring(releases: &[(&str, &str)]) -> Fixture {
    let mut fixture = idle_cluster(Some("daily 00:00-00:00"));
    let target = |(version, flag): &(&str, &str)| {
        let custom = json!({ "product": "aegis-server", "version": version, (*flag): true });
        (format!("{version}-{flag}"), json!({ "custom": custom }))
    };
    let mut targets = Map::from_iter(releases.iter().map(target));
    let foreign = json!({ "product": "other", "version": "1.1.9", "hard_fork": true });
    targets.insert("foreign".to_owned(), json!({ "custom": foreign }));
    targets.insert("junk".to_owned(), json!({ "custom": { "version": 3 } }));
    let file = json!({ "signed": { "targets": targets }, "signatures": [] });
    let repository = fixture.state.repositories.get_mut(&()).unwrap();
    repository.metadata.files = [("4.targets.json".to_owned(), file.to_string())].into();
    fixture
}

/// Creates a plan, and returns the flags that its rejection asks for.
fn missing_flags(fixture: &mut Fixture, version: &str, flags: &str, nodes: &[&str]) -> String {
    let url = "https://ok.example/file".to_owned();
    let release = Release {
        back_up_data: flags.contains("--back-up-data"),
        irreversible: flags.contains("--irreversible"),
        ..Release::plain(version.parse().unwrap(), url, Digest::of(b"file"))
    };
    let names = fixture.state.nodes.keys();
    let names =
        names.filter(|name| nodes.is_empty() || nodes.iter().any(|it| name.as_str().ends_with(it)));
    let spec = Spec {
        release: Some(release),
        drain_ms: None,
        nodes: Some(names.cloned().collect()),
        strategy: Strategy {
            hard_fork: flags.contains("--hard-fork"),
            allow_downgrade: true,
            ..Strategy::default()
        },
        data: Default::default(),
        kept_waits: Default::default(),
    };
    match fixture.try_commit(Command::CreatePlan(spec)) {
        Ok(()) => String::new(),
        Err(Refusal::BreakingChange { flags, .. }) => flags.to_string(),
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn manual_roll_needs_the_flags_of_the_changes_that_it_crosses() {
    for (declared, flag, target, given, missing) in [
        ("1.1.5", "hard_fork", "1.2.0", "", "--hard-fork"),
        ("1.1.5", "hard_fork", "1.2.0", "--hard-fork", ""),
        ("1.1.5", "hard_fork", "1.1.4", "", ""),
        ("1.1.0", "hard_fork", "1.2.0", "", ""),
        ("1.1.0+b2", "hard_fork", "1.2.0", "", ""),
        // An unsigned build of the hard fork.
        ("1.2.0", "hard_fork", "1.2.0", "", "--hard-fork"),
        ("1.2.0-rc.1", "hard_fork", "1.2.0", "", "--hard-fork"),
        ("1.1.5", "hard_fork", "1.2.0-rc.1", "", "--hard-fork"),
        ("1.1.0", "hard_fork", "1.0.0", "", "--hard-fork"),
        ("1.0.0", "hard_fork", "1.0.0", "", ""),
        ("1.1.5", "back_up_data", "1.2.0", "", "--back-up-data"),
        ("1.1.5", "back_up_data", "1.2.0", "--back-up-data", ""),
        ("1.1.5", "back_up_data", "1.2.0", "--irreversible", ""),
        ("1.1.5", "irreversible", "1.2.0", "", "--back-up-data"),
    ] {
        let mut fixture = declaring(&[(declared, flag)]);
        let found = missing_flags(&mut fixture, target, given, &[]);
        assert_eq!(found, missing, "{target} {given} over {declared} {flag}");
    }
}

#[test]
fn refusal_names_both_flags_at_once() {
    let mut fixture = declaring(&[("1.1.4", "back_up_data"), ("1.1.5", "hard_fork")]);
    let both = "--hard-fork --back-up-data";
    for (given, missing) in [("", both), ("--irreversible", both), (both, "")] {
        assert_eq!(missing_flags(&mut fixture, "1.2.0", given, &[]), missing);
    }
}

#[test]
fn only_the_selected_nodes_count() {
    let mut fixture = declaring(&[("1.1.5", "hard_fork")]);
    let database = &mut fixture.node(1).database;
    database.version = Some("v1.1.5".to_owned());
    for (nodes, missing) in [(&["1"][..], ""), (&["1", "2"][..], "--hard-fork")] {
        assert_eq!(missing_flags(&mut fixture, "1.2.0", "", nodes), missing);
    }
    assert!(!starts_roll(&fixture));
}

#[test]
fn stopped_database_is_judged_by_its_binary() {
    let mut fixture = declaring(&[("1.0.0", "hard_fork")]);
    let database = &mut fixture.node(1).database;
    (database.version, database.digest) = (None, None);
    assert_eq!(missing_flags(&mut fixture, "1.2.0", "", &[]), "");
    fixture.node(1).database.installed = Some(Digest::of(b"unknown"));
    assert_eq!(missing_flags(&mut fixture, "1.2.0", "", &[]), "--hard-fork");
}

#[test]
fn automatic_roll_skips_no_breaking_change() {
    for (declared, flag, backs_up_data, starts) in [
        ("1.1.5", "hard_fork", false, false),
        ("1.1.5", "back_up_data", false, false),
        ("1.1.5", "back_up_data", true, false),
        ("1.2.0", "back_up_data", true, true),
        ("1.1.0", "hard_fork", false, true),
        ("1.3.0", "hard_fork", false, true),
    ] {
        let mut fixture = declaring(&[(declared, flag)]);
        let repository = fixture.state.repositories.get_mut(&()).unwrap();
        repository.metadata.offers[0].back_up_data = backs_up_data;
        assert_eq!(starts_roll(&fixture), starts, "{declared} {flag}");
    }
}

#[test]
fn entry_that_crosses_a_breaking_change_is_rejected() {
    let mut fixture = declaring(&[("1.1.5", "hard_fork")]);
    let missing = missing_flags(&mut fixture, "1.2.0", "", &[]);
    assert!(!missing.is_empty());
    let sha256 = Digest::of(b"newest");
    let result = fixture.try_commit(Command::RollNewest(RollNewest { sha256 }));
    assert!(result.is_err(), "{result:?}");
}

#[test]
fn change_that_is_declared_during_a_plan_stops_it_before_its_next_node() {
    for (declared, flag, backs_up_data, stops) in [
        ("1.2.0", "hard_fork", false, true),
        ("1.1.5", "hard_fork", true, true),
        ("1.1.5", "back_up_data", false, true),
        ("1.1.5", "back_up_data", true, false),
        ("1.1.0", "hard_fork", false, false),
        ("1.3.0", "hard_fork", false, false),
    ] {
        let mut fixture = declaring(&[(declared, flag)]);
        let plan = fixture.plan();
        plan.status = Status::InProgress;
        let release = plan.release.as_mut().unwrap();
        release.version = "1.2.0".parse().unwrap();
        release.back_up_data = backs_up_data;
        let is_stopped = fixture.next_granted_node().is_none();
        assert_eq!(is_stopped, stops, "{declared} {flag}");
        if stops {
            assert_eq!(fixture.waits(), ["breaking_change"]);
        }
    }
}

#[test]
fn status_suggests_the_roll_with_its_flags() {
    let fixture = declaring(&[("1.1.5", "hard_fork")]);
    let waits = explain(&fixture.state, &fixture.view);
    let released = waits.iter().find(|wait| wait.code == "released").unwrap();
    let next = released.next.as_ref().unwrap();
    assert!(next.contains("1.1.5 is a hard fork"), "{next}");
    let command = &released.help[0].command;
    assert_eq!(command, "aegis-updates roll 1.2.0 --hard-fork");
}

#[test]
fn declaration_that_new_metadata_omits_counts_as_lifted() {
    let repository_of = |releases: &[(&str, &str)]| {
        let fixture = declaring(releases);
        fixture.state.repositories.get(&()).unwrap().clone()
    };
    let before = repository_of(&[("1.1.5", "hard_fork"), ("1.1.6", "back_up_data")]);
    let after = repository_of(&[("1.1.6", "back_up_data"), ("1.1.7", "hard_fork")]);
    let lifted = lifted_from_repository(&before, &after.metadata, &after.product);
    let [lifted] = lifted.try_into().unwrap();
    assert!(lifted.to_string().contains("1.1.5 is a hard fork"));
}
