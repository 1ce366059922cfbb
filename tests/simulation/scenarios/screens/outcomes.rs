//! Tests of the messages for outcomes that the golden screens do not show.

use aegis_updates_api::plan::NodeStatus;
use aegis_updates_core::data::status::{LossCause, LostData};
use aegis_updates_core::decision::attention::pending_plan_wait;
use aegis_updates_core::plans::data_policy::REVIEW_PAUSE;
use aegis_updates_core::releases::quarantine::Cause;
use aegis_updates_core::state_machine::state::State;

use super::*;

fn leader_state(world: &mut World) -> &mut State {
    let leader = world.log.leader.unwrap();
    &mut world.member_mut(leader).state
}

#[test]
fn rollback_report_states_only_what_the_plan_did() {
    let mut plan = ended(&rolled_back()).unwrap();
    (plan.detail, plan.took_ms) = (None, None);
    plan.versions = BTreeMap::from([("unknown".to_owned(), Vec::new())]);
    assert_eq!(receipt(&plan, None)[0], "Rolled back to 1.0.0");
    plan.nodes[1].status = NodeStatus::Staged;
    plan.turned_for = Some(Class::DrainFailed);
    assert_eq!(receipt(&plan, None)[0], "p-1 stopped, leaving n3 on 1.0.0");
    plan.nodes[2].status = NodeStatus::Staged;
    assert_eq!(
        receipt(&plan, None)[0],
        "p-1 stopped, leaving every node unchanged"
    );
}

#[test]
fn failed_drain_is_a_rollback_only_if_another_node_was_updated() {
    let mut world = rolled_back();
    let plan = leader_state(&mut world).plans.get_mut(&PlanId(1)).unwrap();
    plan.rollback.as_mut().unwrap().class = Class::DrainFailed;
    let text = screen(&summary(&world, true), false).join("\n");
    assert!(text.contains("1.1.0 was rolled back"), "{text}");

    let plan = leader_state(&mut world).plans.get_mut(&PlanId(1)).unwrap();
    for (name, node) in plan.nodes.iter_mut() {
        (node.permitted, node.has_served) = (name.as_str() == "n3", false);
    }
    let text = screen(&summary(&world, true), false).join("\n");
    assert!(text.contains("1.1.0 stopped at its first node"), "{text}");
}

#[test]
fn pause_code_is_printed_as_a_sentence() {
    let world = paused_by_unreachable_host();
    let state = &world.oracle.state;
    let mut stored = state.plans.values().next().unwrap().clone();
    stored.detail = Some(REVIEW_PAUSE.to_owned());
    let paused = Plan::from_state(&stored, state);
    assert_eq!(paused.detail, stored.detail);
    stored.status = Status::Cancelled;
    for plan in [paused, Plan::from_state(&stored, state)] {
        let outcome = &receipt(&plan, None)[0];
        assert!(outcome.ends_with("a rollback would lose data"), "{outcome}");
    }
}

#[test]
fn plan_of_a_blocked_release_is_not_offered_for_execution() {
    let mut state = rolled_back().oracle.state.clone();
    let mut plan = state.plans.values().next().unwrap().clone();
    plan.status = Status::Pending;
    let digest = plan.release.as_ref().unwrap().sha256;
    for cause in [Cause::Failed { plan: plan.id }, Cause::Revoked] {
        state.quarantine.get_mut(&digest).unwrap().cause = cause;
        let help = pending_plan_wait(&state, &plan).help;
        let commands: Vec<_> = help.into_iter().map(|it| it.command).collect();
        assert_eq!(commands, ["aegis-updates plan cancel p-1"]);
        assert_eq!(
            Plan::from_state(&plan, &state).next,
            ["explain p-1", "plan cancel p-1"]
        );
    }
}

#[test]
fn quarantine_is_shown_beside_an_unacknowledged_loss() {
    let mut world = rolled_back();
    let nodes = &mut leader_state(&mut world).nodes;
    nodes.get_mut(&"n3".parse().unwrap()).unwrap().losses = vec![LostData {
        model: "graph".to_owned(),
        records: Some(4),
        cause: LossCause::Restart,
    }];
    let summary = summary(&world, true);
    assert_eq!(summary.verdict, Verdict::Attention);
    let report = receipt(&ended(&world).unwrap(), Some(&summary));
    for lines in [report, screen(&summary, false), reasons(&summary)] {
        let text = lines.join("\n");
        assert_eq!(text.matches("1.1.0 is quarantined").count(), 1, "{text}");
    }
}

#[test]
fn later_rollback_replaces_an_older_failure() {
    let mut config = fixed_config(3);
    add_release(
        &mut config.catalog,
        "1.2.0",
        Behaviour::NeverHealthy,
        BTreeMap::new(),
    );
    config.strategy.on_node_failure = OnNodeFailure::RollbackAll;
    config.faults_end_ms = 60_000;
    let mut world = form_cluster(1, config);
    let has_status = |world: &World, id, status| {
        let plan = world.oracle.state.plans.get(&PlanId(id));
        plan.is_some_and(|plan| plan.status == status)
    };
    assert!(world.run_until(PLAN_TIMEOUT_MS, |it| has_status(it, 2, Status::RolledBack)));
    world.roll_back(PlanId(1));
    assert!(world.run_until(PLAN_TIMEOUT_MS, |it| has_status(it, 3, Status::Completed)));
    run_for(&mut world, 3_000);
    let text = screen(&summary(&world, true), false).join("\n");
    assert!(text.contains("1.1.0 was rolled back by p-3"), "{text}");
}

#[test]
fn long_cause_is_printed_once_per_stream() {
    let cause = format!("HELD{}", " because it was the primary".repeat(4));
    let world = mixed();
    let mut plan = ended(&world).unwrap();
    plan.detail = Some(format!("n3 failed: {cause}; database log: /log"));
    let mut summary = summary(&world, true);
    summary.headline = format!("n3 is unhealthy: no process; {cause} (for 4 s)");
    summary.newest_update.as_mut().unwrap().detail = plan.detail.clone();
    let mut teller = Teller::default();
    let progress = world.oracle.journal.iter().filter_map(|record| {
        let mut record = Record::from(record);
        *record.fact.fields.get_mut("detail")? = cause.as_str().into();
        record.reason = None;
        teller.tell(&record)
    });
    for lines in [
        progress.collect(),
        receipt(&plan, Some(&summary)),
        screen(&summary, false),
    ] {
        let text = lines.join("\n");
        assert_eq!(text.matches("HELD").count(), 1, "{text}");
    }
}

#[test]
fn status_is_not_ok_before_the_cluster_is_formed() {
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts: BTreeMap::new(),
        waits: Vec::new(),
        has_leader: true,
        peer_error: None,
        wall_ms: 0,
    };
    let state_read = StateRead {
        state: Arc::default(),
        stale_ms: None,
    };
    assert_eq!(Summary::new(&state_read, inputs).verdict, Verdict::Starting);
}
