//! Tests the human-readable output of the journal: one sentence per stage of an update, and
//! recognizable actor names.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader.

use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::intent::PermitKind;
use aegis_updates_model::fleet::observation::{IntentResult, Report};
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::Strategy;

use crate::journal::fact::Fact;
use crate::state_machine::commands::Purpose;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{TestCluster, healthy, new_binary, old_binary, updated};

#[test]
fn each_update_stage_has_one_sentence() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    let mut sentences = Vec::new();
    let mut collect_sentences =
        |cluster: &TestCluster| sentences.extend(cluster.facts.iter().filter_map(Fact::sentence));
    collect_sentences(&cluster);
    // Stage the release on every node. `n2` is last, so only its facts are collected.
    for number in [1, 3, 2] {
        let rollback_target = old_binary();
        cluster
            .report(number, Report::Preflight { rollback_target })
            .unwrap();
        cluster
            .report_result(number, IntentResult::Staged, false)
            .unwrap();
    }
    collect_sentences(&cluster);
    // Update `n2` step by step. Draining and swapping the binary each need the leader's permit.
    cluster.apply_as_leader(cluster.grant(2, Purpose::Update, &[]));
    collect_sentences(&cluster);
    for step in Step::GRANTED_STEPS {
        match step {
            Step::Draining => cluster.permit(2, PermitKind::Drain),
            Step::Swapping => cluster.permit(2, PermitKind::Restart),
            _ => Ok(Reply::Unchanged),
        }
        .unwrap();
        cluster.report(2, Report::Entered(step)).unwrap();
        collect_sentences(&cluster);
    }
    cluster.node(2).database = healthy(new_binary());
    cluster.report_result(2, updated(), true).unwrap();
    collect_sentences(&cluster);
    let expected = [
        "plan p-1 started",
        "n2 is staged and ready",
        "n2 is draining",
        "n2 is restarting",
        "n2 is being verified",
        "n2 is returning to service",
        "n2 is soaking",
        "n2 is running 1.1.0",
    ];
    assert_eq!(sentences, expected);
}

#[test]
fn actors_have_readable_names() {
    let cluster = TestCluster::with_nodes(2);
    let member = MemberId(2);
    let token = Principal::Token {
        id: "alice".to_owned(),
        role: Role::Operator,
    };
    let named = [
        token,
        Principal::Host {
            member,
            login: None,
        },
        Principal::Host {
            member,
            login: Some("anna".to_owned()),
        },
        Principal::Member { member },
    ];
    let named = named.map(|actor| cluster.state.name_of(&actor));
    assert_eq!(
        named,
        ["token alice", "host n2", "person anna@n2", "member n2"]
    );
}
