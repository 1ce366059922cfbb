//! Tests of automatic rolls and rollbacks. They start only in the update window, only once, and
//! only while every node is healthy.

use std::collections::BTreeSet;

use super::table::{PLAN, Table};
use crate::base::digest::Digest;
use crate::base::ids::PlanId;
use crate::decision::attention::explain;
use crate::fleet::view::Heard;
use crate::journal::fact::Fact;
use crate::plans::plan::Status;
use crate::plans::spec::Release;
use crate::releases::quarantine::{Cause, Quarantine};
use crate::releases::repository::{Advice, Dispute, Metadata, Repository};
use crate::state_machine::commands::release::keep_metadata::news;
use crate::state_machine::commands::{Command, KeepMetadata, QuarantineRelease};

/// 18 November 2026, a Wednesday, at 11:06.
const NOW: u64 = 1_795_000_000_000;

/// Returns an idle cluster on 1.1.0 whose repository offers 1.2.0.
fn quiet(window: Option<&str>) -> Table {
    let mut table = Table::of(3);
    table.plan().status = Status::Completed;
    table.state.head.clock.wall_ms = NOW;
    let cluster = table.state.head.cluster.as_mut().unwrap();
    cluster.settings.url_allow = vec!["https://ok.example/".to_owned()];
    for number in 1..=3 {
        let database = &mut table.node(number).database;
        database.version = Some("1.1.0".to_owned());
        (database.digest, database.installed) =
            (Some(Digest::of(b"old")), Some(Digest::of(b"old")));
    }
    table.state.repositories.insert(Repository {
        url: "https://ok.example/releases".to_owned(),
        product: "aegis-server".to_owned(),
        root: "{}".to_owned(),
        metadata: Metadata {
            offers: vec![Release {
                version: "1.2.0".parse().unwrap(),
                url: "https://ok.example/1.2.0".to_owned(),
                sha256: Digest::of(b"newest"),
                upgrades_from: None,
                back_up_data: false,
                hard_fork: false,
                irreversible: false,
            }],
            ..Metadata::default()
        },
        window: window.map(|window| window.parse().unwrap()),
        cohorts: BTreeSet::new(),
    });
    table
}

fn begins(table: &Table) -> bool {
    matches!(table.decide().proposal, Some(Command::RollNewest(_)))
}

#[test]
fn it_begins_in_its_hours_and_is_tried_once() {
    assert!(!begins(&quiet(None)), "automatic rolls are disabled");
    assert!(!begins(&quiet(Some("wed 12:00-13:00"))));
    let mut table = quiet(Some("wed 11:00-12:00"));
    let proposed = table.decide().proposal.unwrap();
    table.commit(proposed);
    let plan = table.state.live_plan().unwrap();
    assert_eq!(plan.release.as_ref().unwrap().version.to_string(), "1.2.0");
    let (id, nodes) = (plan.id, plan.nodes.len());
    assert_eq!(nodes, 3);
    let plan: &mut _ = table.state.plans.get_mut(&id).unwrap();
    plan.status = Status::RolledBack;
    assert!(!begins(&table), "a release is attempted only once");
}

/// A signer can limit a release to a cohort, or delay it.
#[test]
fn what_its_signers_advise_counts_for_what_nobody_types() {
    let mut table = quiet(Some("daily 00:00-00:00"));
    let advise = |table: &mut Table, cohort: Option<&str>, from: Option<u64>| {
        let known = table.state.repositories.get_mut(&()).unwrap();
        let advice = Advice {
            cohort: cohort.map(str::to_owned),
            not_before_wall_ms: from,
        };
        known.metadata.advice = [(Digest::of(b"newest"), advice)].into();
    };
    advise(&mut table, Some("early"), None);
    assert!(!begins(&table));
    let known = table.state.repositories.get_mut(&()).unwrap();
    known.cohorts = ["early".to_owned()].into();
    assert!(begins(&table));
    advise(&mut table, None, Some(NOW + 7_200_000));
    assert!(!begins(&table));
    let waits = explain(&table.state, &table.view);
    let released = waits.iter().find(|wait| wait.code == "released").unwrap();
    let next = released.next.as_ref().unwrap();
    assert!(next.ends_with("advises waiting another 2 h"), "{next}");
    advise(&mut table, None, Some(NOW));
    assert!(begins(&table));
}

/// 1.2.0 can only be installed over 1.1.5 or newer.
#[test]
fn an_older_cluster_takes_what_it_needs_before() {
    let mut table = quiet(Some("daily 00:00-00:00"));
    let offers = &mut table
        .state
        .repositories
        .get_mut(&())
        .unwrap()
        .metadata
        .offers;
    offers[0].upgrades_from = Some("1.1.5".parse().unwrap());
    assert!(!begins(&table), "there is no upgrade path");
    let known = table.state.repositories.get_mut(&()).unwrap();
    known.metadata.offers.push(Release {
        version: "1.1.5".parse().unwrap(),
        url: "https://ok.example/1.1.5".to_owned(),
        sha256: Digest::of(b"between"),
        upgrades_from: None,
        back_up_data: false,
        hard_fork: false,
        irreversible: false,
    });
    let proposed = table.decide().proposal.unwrap();
    table.commit(proposed);
    let plan = table.state.live_plan().unwrap();
    assert_eq!(plan.release.as_ref().unwrap().version.to_string(), "1.1.5");
}

#[test]
fn it_waits_for_nodes_that_are_not_well_and_leaves_a_bad_release_alone() {
    let spoils: [fn(&mut Table); 6] = [
        |table| table.sicken(2, 1_000),
        |table| table.silence(3, 5_000),
        |table| table.node(2).drifted = Some("somebody was here".to_owned()),
        |table| table.node(1).watched = true,
        |table| table.give_slot(2),
        |table| {
            table.state.quarantine.insert(Quarantine {
                sha256: Digest::of(b"newest"),
                version: "1.2.0".to_owned(),
                cause: Cause::Failed { plan: PlanId(9) },
                reason: "it answered 503".to_owned(),
                since_wall_ms: 0,
            });
        },
    ];
    for (number, spoil) in spoils.iter().enumerate() {
        let mut table = quiet(Some("daily 00:00-00:00"));
        assert!(begins(&table));
        spoil(&mut table);
        assert!(!begins(&table), "fault {number}");
    }
}

#[test]
fn what_will_keep_it_from_being_rolled_is_said_before() {
    let next = |table: &Table| {
        let waits = explain(&table.state, &table.view);
        let released = waits.into_iter().find(|wait| wait.code == "released");
        released.unwrap().next.unwrap()
    };
    let mut table = quiet(Some("wed 12:00-13:00"));
    assert_eq!(
        next(&table),
        "it will be rolled automatically: wed 12:00-13:00 (UTC)"
    );
    table.sicken(2, 1_000);
    assert_eq!(
        next(&table),
        "it will not be rolled automatically: n2 is unhealthy, out of rotation or was changed externally"
    );
}

#[test]
fn who_asks_hears_that_it_is_out() {
    let said = |table: &Table| {
        let waits = explain(&table.state, &table.view);
        let found = waits.into_iter().find(|wait| wait.code == "released");
        found.map(|wait| (wait.detail, wait.next, wait.help[0].command.clone()))
    };
    let table = quiet(Some("sat,sun 02:00-04:00"));
    let (detail, next, command) = said(&table).unwrap();
    assert_eq!(detail, "release 1.2.0 is available");
    assert!(next.unwrap().ends_with("sat,sun 02:00-04:00 (UTC)"));
    assert_eq!(command, "aegis-updates roll 1.2.0");
    let mut table = quiet(None);
    table.node(2).database.version = Some("1.2.0".to_owned());
    assert_eq!(said(&table), None);
    assert!(table.state.plans.contains_key(&PLAN));
}

/// Returns a cluster in which every node runs 1.1.0, which has been revoked.
fn revoked(window: Option<&str>) -> Table {
    let mut table = quiet(window);
    table.update(1..=3);
    let known = table.state.repositories.get_mut(&()).unwrap();
    known.metadata.offers.clear();
    table.state.quarantine.insert(Quarantine {
        sha256: Digest::of(b"new"),
        version: "1.1.0".to_owned(),
        cause: Cause::Revoked,
        reason: "it loses writes".to_owned(),
        since_wall_ms: 0,
    });
    for number in 1..=3 {
        table.node(number).database.digest = Some(Digest::of(b"new"));
        if let Heard::Lately { sample, .. } = &mut table.host(number).heard {
            let sample = std::sync::Arc::make_mut(sample);
            sample.digest = Some(Digest::of(b"new"));
        }
    }
    table
}

#[test]
fn a_revoked_release_is_left_in_those_hours_and_once() {
    let leaves = |table: &Table| matches!(table.decide().proposal, Some(Command::LeaveRevoked(_)));
    assert!(!leaves(&revoked(None)), "automatic rollbacks are disabled");
    assert!(!leaves(&revoked(Some("wed 12:00-13:00"))));
    let mut table = revoked(Some("wed 11:00-12:00"));
    let said = explain(&table.state, &table.view);
    let said = said.iter().find(|wait| wait.code == "revoked").unwrap();
    assert!(said.next.as_ref().unwrap().contains("wed 11:00-12:00"));
    table.silence(2, 5_000);
    assert!(!leaves(&table), "a node is unreachable");
    let mut table = revoked(Some("wed 11:00-12:00"));
    let proposed = table.decide().proposal.unwrap();
    assert!(matches!(proposed, Command::LeaveRevoked(_)), "{proposed:?}");
    table.commit(proposed);
    let back = table.state.live_plan().unwrap();
    assert_eq!((back.takes_back, back.nodes.len()), (Some(PLAN), 3));
    let why = back.detail.as_deref().unwrap_or_default();
    assert!(why.contains("has revoked it"), "{why}");
    let id = back.id;
    table.state.plans.get_mut(&id).unwrap().status = Status::Failed;
    assert!(!leaves(&table), "the rollback is attempted only once");
}

#[test]
fn a_way_back_to_another_revoked_release_is_for_a_person() {
    let mut table = revoked(Some("daily 00:00-00:00"));
    table.state.quarantine.insert(Quarantine {
        sha256: Digest::of(b"old"),
        version: "1.0.0".to_owned(),
        cause: Cause::Revoked,
        reason: "it leaks".to_owned(),
        since_wall_ms: 0,
    });
    assert_eq!(table.decide().proposal, None);
}

#[test]
fn builders_who_disagree_are_told_until_the_release_is_in_quarantine() {
    let mut table = quiet(None);
    let (sha256, version) = (Digest::of(b"forged"), "1.3.0".to_owned());
    let known = table.state.repositories.get(&()).unwrap().metadata.clone();
    let mut metadata = known.clone();
    metadata.versions.targets += 1;
    let builder = "https://lab.example".to_owned();
    metadata.disputed = [(
        sha256,
        Dispute {
            version: version.clone(),
            builder,
        },
    )]
    .into();
    assert!(matches!(
        news(&known, &metadata)[..],
        [Fact::BuildersDisagree { .. }]
    ));
    assert_eq!(news(&metadata, &metadata), []);
    let is_told = |table: &Table| {
        let waits = explain(&table.state, &table.view);
        waits.iter().any(|wait| wait.code == "builders_disagree")
    };
    table.commit(KeepMetadata { metadata }.into());
    assert!(is_told(&table));
    table.commit(QuarantineRelease { sha256, version }.into());
    assert!(!is_told(&table));
}
