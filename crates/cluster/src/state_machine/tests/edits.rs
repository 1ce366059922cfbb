//! Tests edits to the source of a plan's release.
//!
//! Staging fetches and verifies the release. A node's generation increases whenever its host is
//! told to stage again.
//!
//! `TestCluster` applies log entries directly to the replicated state, without Raft or hosts. Nodes
//! are identified by number: node 2 is `n2`, and node 1 is the leader.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::EDITS_KEPT;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::observation::IntentResult;
use aegis_updates_model::plans::balancer_waits::{self, BalancerWait};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::origins::with_archive_digest;
use aegis_updates_model::plans::strategy::Strategy;

use crate::state_machine::commands::plan::edit_plan::Source;
use crate::state_machine::commands::{Command, EditPlan, SkipNode};
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::Reply;
use crate::state_machine::test_log::{ALLOWED_URL, PLAN, TestCluster, name, release};

/// Builds the command that changes the release's URL and digest.
pub(crate) fn edit(url: &str, sha256: Digest) -> Command {
    Command::EditPlan(EditPlan {
        plan: PLAN,
        deadlines: Deadlines::default(),
        source: Some(Source {
            url: url.to_owned(),
            sha256,
        }),
        revision: None,
        kept_waits: Default::default(),
    })
}

#[test]
fn wait_that_an_operator_sets_is_kept_even_at_its_default() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    let optional = |cluster: &TestCluster| {
        Vec::from_iter(balancer_waits::optional(cluster.state.plan(PLAN).unwrap()))
    };
    let request = serde_json::json!({ "drain_grace": "7s", "ready_settle": "1s" });
    let deadlines = Deadlines {
        ready_settle: Millis::seconds(1),
        ..Deadlines::default()
    };
    let edit = Command::EditPlan(EditPlan {
        plan: PLAN,
        kept_waits: balancer_waits::kept(&request, &deadlines),
        deadlines,
        source: None,
        revision: None,
    });
    assert_eq!(optional(&cluster), BalancerWait::ALL);
    cluster.apply_as_operator(edit).unwrap();
    assert_eq!(optional(&cluster), [BalancerWait::Drain]);
}

#[test]
fn source_edit_restages_only_unfinished_hosts() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    // `n1` has staged the release and `n2` is skipped, so only `n3` is still staging.
    cluster
        .report_result(1, IntentResult::Staged, false)
        .unwrap();
    let (plan, node) = (PLAN, name(2));
    cluster
        .apply_as_operator(SkipNode { plan, node }.into())
        .unwrap();
    let before = [1, 2, 3].map(|number| cluster.generation(number));
    let mirror = format!("{ALLOWED_URL}mirror");
    cluster
        .apply_as_operator(edit(&mirror, release().sha256))
        .unwrap();
    let after = [1, 2, 3].map(|number| cluster.generation(number));
    assert_eq!(after, [before[0], before[1], before[2].next()]);
    let goal = cluster.node(3).intent.clone().unwrap().goal;
    assert!(matches!(goal, Goal::Stage { url: Some(url), .. } if url == mirror));
    let repeated = cluster.apply_as_operator(edit(&mirror, release().sha256));
    assert_eq!(repeated, Ok(Reply::Unchanged));
}

#[test]
fn started_plan_rejects_other_file_or_forbidden_url() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    let (original, other_digest) = (release(), Digest::of(b"other"));
    // A different archive is rejected even with the same binary, because its other files may be
    // installed too.
    let archive = with_archive_digest(&original.url, &other_digest);
    for command in [
        edit(&original.url, other_digest),
        edit(&archive, original.sha256),
    ] {
        let refused = cluster.apply_as_operator(command);
        assert!(matches!(refused, Err(Refusal::BegunWithOtherFile { .. })));
    }
    let refused = cluster.apply_as_operator(edit("https://evil.example/x", original.sha256));
    assert!(matches!(refused, Err(Refusal::UrlNotAllowed { .. })));
    assert_eq!(cluster.plan().release, Some(original));
}

#[test]
fn edit_history_is_bounded_and_omits_query_strings() {
    let mut cluster = TestCluster::staging(3, Strategy::default());
    for number in 0..=EDITS_KEPT {
        let url = format!("{ALLOWED_URL}{number}?signature=hush");
        cluster
            .apply_as_operator(edit(&url, release().sha256))
            .unwrap();
    }
    let plan = cluster.plan();
    assert_eq!(plan.edits.len(), EDITS_KEPT);
    assert_eq!(plan.edits.last().unwrap().revision, plan.revision);
    assert!(!format!("{:?}", plan.edits).contains("hush"));
}
