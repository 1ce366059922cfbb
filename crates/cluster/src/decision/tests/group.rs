//! Tests the decisions that follow from a database's own view of its group.

use std::sync::Arc;

use aegis_updates_model::fleet::group::{Group, GroupMember};
use aegis_updates_model::fleet::view::{Liveness, Replication};

use super::fixture::{Fixture, name};
use crate::advice::attention::explain;

fn member(number: u64, is_voter: bool, is_caught_up: bool) -> GroupMember {
    GroupMember {
        id: number.to_string(),
        name: name(number).to_string(),
        is_voter,
        is_caught_up,
    }
}

/// Returns three healthy members, each with the report that `edit` leaves.
fn group(edit: impl Fn(u64, &mut Replication)) -> Fixture {
    let mut fixture = Fixture::with_nodes(3);
    for number in 1..=3 {
        let mut replication = Replication {
            is_leader: number == 1,
            caught_up: Ok(()),
            group: Box::new(Group {
                cluster_id: Some("a".to_owned()),
                member_id: Some(number.to_string()),
                members: Some(Ok((1..=3).map(|it| member(it, true, false)).collect())),
                ..Group::default()
            }),
        };
        edit(number, &mut replication);
        if let Liveness::Recent { sample, .. } = &mut fixture.host(number).liveness {
            Arc::make_mut(sample).replication = Some(replication);
        }
    }
    fixture
}

fn assert_outcome(fixture: &Fixture, is_granted: bool, problem: Option<&str>) {
    assert_eq!(fixture.next_granted_node().is_some(), is_granted);
    let waits = explain(&fixture.state, &fixture.view);
    let mut codes = waits.iter().map(|it| it.code.as_str());
    assert_eq!(codes.find(|it| it.starts_with("database_")), problem);
}

#[test]
fn member_without_a_daemon_blocks_only_if_it_votes_and_is_down() {
    for (is_voter, is_up, blocks) in [
        (true, false, true),
        (true, true, false),
        (false, false, false),
    ] {
        let fixture = group(|_, it| {
            let members = it.group.members.as_mut().unwrap().as_mut().unwrap();
            members.push(member(4, is_voter, is_up));
        });
        assert_outcome(&fixture, !blocks, blocks.then_some("database_member_down"));
    }
}

#[test]
fn members_must_be_known_to_some_node() {
    for failing in [2, 3] {
        let fixture = group(|number, it| {
            if number <= failing {
                it.group.members = Some(Err("timed out".to_owned()));
            }
        });
        assert_outcome(&fixture, failing < 3, None);
    }
}

#[test]
fn different_clusters_and_alarms_block_an_update() {
    let fixture = group(|number, it| it.group.cluster_id = Some((number / 3).to_string()));
    assert_outcome(&fixture, false, Some("database_clusters_differ"));
    let fixture = group(|_, it| it.group.alarm = Some("NOSPACE".to_owned()));
    assert_outcome(&fixture, false, Some("database_alarm"));
}

#[test]
fn two_leaders_block_at_once_and_need_an_operator_later() {
    for (for_ms, problem) in [(1_000, None), (10_000, Some("database_leaders"))] {
        let fixture =
            group(|number, it| (it.is_leader, it.group.leader_for_ms) = (number < 3, for_ms));
        assert_outcome(&fixture, false, problem);
    }
}
