//! Tests of the messages for outcomes that the golden screens do not show.

use aegis_updates_api::plan::NodeStatus;
use aegis_updates_api::preview::{deduct_skipped_waits, forgotten_warning};
use aegis_updates_cluster::advice::attention::pending_plan_wait;
use aegis_updates_cluster::advice::wait_reasons::{
    UNIT_NOT_RELOADED, Wait, database_down, drained,
};
use aegis_updates_cluster::state_machine::commands::RollBackPlan;
use aegis_updates_cluster::state_machine::no_return;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::view::{ClusterView, Liveness, Sample};
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::review::{REVIEW_PAUSE, Review, Risk};
use aegis_updates_model::plans::{plan, progress};
use aegis_updates_model::releases::quarantine::Cause;

use super::*;

fn leader_state(world: &mut World) -> &mut State {
    let leader = world.log.leader.unwrap();
    &mut world.member_mut(leader).state
}

#[test]
fn ended_drain_is_not_blamed_for_a_later_absence() {
    let world = rolled_back();
    let (mut plan, mut summary) = (ended(&world).unwrap(), summary(&world, true));
    plan.kind = aegis_updates_model::plans::spec::Kind::Drain;
    plan.status = aegis_updates_api::plan::PlanStatus::Completed;
    plan.took_ms = None;
    summary.nodes[1].in_balancer = None;
    assert_eq!(
        receipt(&plan, Some(&summary))[0],
        "The drain ended. At present, the daemon on n2 is unreachable."
    );
    summary.nodes[1].in_balancer = Some(false);
    summary.waits = vec![drained(&summary.nodes[1].node, 1_000)];
    assert_eq!(receipt(&plan, Some(&summary))[0], "The drain ended.");
}

#[test]
fn report_names_a_unit_that_was_not_reloaded() {
    let world = rolled_back();
    let (plan, mut summary) = (ended(&world).unwrap(), summary(&world, true));
    summary.verdict = aegis_updates_api::summary::Verdict::Ok;
    summary.waits = vec![Wait::offer(
        UNIT_NOT_RELOADED,
        &"n2",
        "n2 keeps its settings",
    )];
    assert!(receipt(&plan, Some(&summary)).contains(&"n2 keeps its settings.".to_owned()));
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
fn partial_rollback_is_not_blamed_for_other_nodes() {
    let mut world = completed();
    let rollback = RollBackPlan {
        plan: PlanId(1),
        nodes: Some(["n3".parse().unwrap()].into()),
        data: Default::default(),
    };
    let operator = Principal::Token {
        id: "operator".to_owned(),
        role: Role::Admin,
    };
    let leader = world.log.leader.unwrap();
    world
        .append(leader, operator, None, rollback.into())
        .unwrap();
    run_for(&mut world, 120_000);
    let status = &leader_state(&mut world).plans[&PlanId(2)].status;
    assert_eq!(*status, Status::Completed);

    let mut summary = summary(&world, true);
    let render = |summary: &Summary| {
        let text = screen(summary, false).join(" ");
        Vec::from_iter(text.split_whitespace()).join(" ")
    };
    let text = render(&summary);
    assert!(text.contains("did not include n1, n2"), "{text}");
    assert!(!text.contains("did not finish"), "{text}");

    let update = summary.newest_update.as_mut().unwrap();
    update.back.push("n3".parse().unwrap());
    let text = render(&summary);
    assert!(text.contains("did not finish on n3,"), "{text}");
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
    for (_, node) in stored.nodes.iter_mut() {
        node.permitted = false;
    }
    stored.reviews.insert(Risk::RollbackLoss, Review::Open);
    let paused = Plan::from_state(&stored, state);
    assert_eq!(paused.detail.as_deref(), Some(REVIEW_PAUSE));
    let outcome = &receipt(&paused, None)[0];
    assert!(outcome.ends_with("a rollback would lose data"), "{outcome}");

    stored.reviews.insert(Risk::RequestsWillFail, Review::Open);
    let paused = Plan::from_state(&stored, state);
    assert_eq!(paused.detail.as_deref(), Some(REVIEW_PAUSE));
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

    // The update's own reason does not explain an operator's rollback.
    let plan = leader_state(&mut world).plans.get_mut(&PlanId(1)).unwrap();
    plan.detail = Some("n3 was skipped".to_owned());
    assert_eq!(summary(&world, true).newest_update.unwrap().detail, None);

    // An irreversible update that a node still runs stays the default of `rollback`.
    let state = leader_state(&mut world);
    let plan = state.plans.get_mut(&PlanId(2)).unwrap();
    plan.past_point_of_no_return = true;
    let digest = plan.release.as_ref().map(|release| release.sha256);
    state
        .nodes
        .get_mut(&"n2".parse().unwrap())
        .unwrap()
        .database
        .digest = digest;
    assert_eq!(summary(&world, true).newest_update.unwrap().plan, PlanId(2));
}

#[test]
fn refused_rollback_names_the_newest_irreversible_plan() {
    let mut state = rolled_back().oracle.state.clone();
    let first = state.plans.get_mut(&PlanId(1)).unwrap();
    first.past_point_of_no_return = true;
    let mut again = first.clone();
    again.id = PlanId(3);
    state.plans.insert(again);
    for plan in state.plans.values() {
        let refusal = Refusal::PastNoReturn { plan: PlanId(3) };
        assert_eq!(no_return::check(&state, plan), Err(refusal));
    }
}

#[test]
fn one_of_two_quarantined_builds_is_named_by_its_digest() {
    let mut world = rolled_back();
    let quarantine = &mut leader_state(&mut world).quarantine;
    let mut other = quarantine.values().next().unwrap().clone();
    let digest = std::mem::replace(&mut other.sha256, Digest::of(b"another build"));
    quarantine.insert(other);
    let text = screen(&summary(&world, true), false).join("\n");
    assert!(text.contains(&format!("unquarantine {digest} ")), "{text}");
}

#[test]
fn headline_counts_the_unhealthy_databases() {
    let world = rolled_back();
    let view = world.view(world.log.leader.unwrap());
    let state_read = StateRead {
        state: Arc::new(world.oracle.state.clone()),
        stale_ms: None,
    };
    for (down, expected) in [
        (1, "the database on n1"),
        (2, "2 of 3 databases"),
        (3, "all 3 databases"),
    ] {
        let hosts = view.hosts.clone().into_iter().enumerate();
        let hosts = hosts.map(|(index, (name, host))| {
            let mut host = HostView::from(host);
            host.sample.as_mut().unwrap().healthy = index >= down;
            (name, host)
        });
        let inputs = SummaryInputs {
            cluster: "c".to_owned(),
            hosts: hosts.collect(),
            waits: vec![database_down(&"n1".parse().unwrap(), "no response")],
            has_leader: true,
            peer_error: None,
            wall_ms: 0,
        };
        let headline = Summary::new(&state_read, inputs).headline;
        assert!(headline.starts_with(expected), "{headline}");
    }
}

#[test]
fn uncounted_loss_of_the_vault_names_secrets() {
    let loss = LostData {
        model: "vault".to_owned(),
        records: None,
        cause: LossCause::Restart,
    };
    assert_eq!(
        loss.to_string(),
        "a restart lost an unknown number of vault secrets"
    );
}

#[test]
fn preview_has_one_warning_for_what_its_nodes_forget() {
    let world = rolled_back();
    let spec = Spec {
        release: None,
        drain_ms: None,
        nodes: None,
        strategy: Strategy::default(),
        data: Default::default(),
        kept_waits: Default::default(),
    };
    let view = world.view(world.log.leader.unwrap());
    let mut waves = predict(&world.oracle.state, &view, &spec).waves;
    assert_eq!(forgotten_warning(&waves), None);
    waves[0][0].forecast.forgets = vec!["streams".to_owned()];
    waves[1][0].forecast.forgets = vec!["streams".to_owned(), "logins".to_owned()];
    let warning = forgotten_warning(&waves).unwrap();
    assert!(
        warning.ends_with(": a restart forgets: streams, logins"),
        "{warning}"
    );
    assert!(!warning.contains(waves[2][0].node.as_str()), "{warning}");
}

#[test]
fn estimate_omits_only_the_waits_that_hosts_skip() {
    let world = rolled_back();
    let (state, view) = (&world.oracle.state, world.view(world.log.leader.unwrap()));
    let deadlines = Strategy::default().deadlines;
    let (grace, settle) = (deadlines.drain_grace.0, deadlines.ready_settle.0);
    for (direct_hosts, kept, saved_ms) in [
        (3, None, 3 * (grace + settle)),
        (1, None, grace + settle),
        (3, Some(BalancerWait::DrainGrace), 3 * settle),
    ] {
        let spec = Spec {
            release: None,
            drain_ms: None,
            nodes: None,
            strategy: Strategy::default(),
            data: Default::default(),
            kept_waits: kept.into_iter().collect(),
        };
        let mut preview = predict(state, &view, &spec);
        for node in preview.waves.iter_mut().flatten().take(direct_hosts) {
            node.forecast.skips_balancer_waits = true;
        }
        let full_ms = preview.takes_ms;
        deduct_skipped_waits(&mut preview, &spec);
        assert_eq!(full_ms - preview.takes_ms, saved_ms);
        assert_eq!(preview.soak_ms, 3 * deadlines.soak.0);
    }
}

#[test]
fn soak_counts_down_only_until_a_crash() {
    let world = completed();
    let leader = world.log.leader.unwrap();
    let soak_left_ms = |crashes| {
        let mut state = world.member(leader).state.clone();
        let run_ms = state.run_ms();
        let mut plan = state.plans.values().next_back().unwrap().clone();
        plan.status = plan::Status::InProgress;
        let name = plan.nodes.keys().next().unwrap().clone();
        let node = plan.nodes.get_mut(&name).unwrap();
        node.status = progress::Status::Updating {
            step: Some(progress::Step::Soaking),
        };
        node.since_run_ms = run_ms;
        node.crashes = crashes;
        state.plans.insert(plan);
        let hosts = world.view(leader).hosts.into_iter();
        let inputs = SummaryInputs {
            cluster: "c".to_owned(),
            hosts: hosts.map(|(name, host)| (name, host.into())).collect(),
            waits: Vec::new(),
            has_leader: true,
            peer_error: None,
            wall_ms: state.head.clock.wall_ms,
        };
        let read = StateRead {
            state: Arc::new(state),
            stale_ms: None,
        };
        Summary::new(&read, inputs).nodes[0].left_ms
    };
    assert!(soak_left_ms(0).is_some());
    assert_eq!(soak_left_ms(1), None);
}

/// Summarizes the first node after `change` has edited its progress in an active plan, and its host.
fn first_node_in_plan(
    change: impl Fn(&mut progress::Progress, &mut HostView),
) -> aegis_updates_api::summary::NodeState {
    let world = rolled_back();
    let leader = world.log.leader.unwrap();
    let mut state = world.member(leader).state.clone();
    let hosts = world.view(leader).hosts.into_iter();
    let mut hosts: aegis_updates_api::nodes::Hosts =
        hosts.map(|(name, host)| (name, host.into())).collect();
    let mut plan = state.plans.values().next_back().unwrap().clone();
    plan.status = plan::Status::InProgress;
    let name = plan.nodes.keys().next().unwrap().clone();
    change(
        plan.nodes.get_mut(&name).unwrap(),
        hosts.get_mut(&name).unwrap(),
    );
    state.plans.insert(plan);
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts,
        waits: Vec::new(),
        has_leader: true,
        peer_error: None,
        wall_ms: state.head.clock.wall_ms,
    };
    let read = StateRead {
        state: Arc::new(state),
        stale_ms: None,
    };
    Summary::new(&read, inputs).nodes.remove(0)
}

#[test]
fn unhealthy_node_in_its_soak_is_failing() {
    let node = first_node_in_plan(|node, host| {
        let step = Some(progress::Step::Soaking);
        node.status = progress::Status::Updating { step };
        let sample = host.sample.as_mut().unwrap();
        sample.healthy = false;
        sample.remarks.problem_kind = None;
        host.unhealthy_for_ms = Some(2_000);
    });
    assert_eq!(node.doing, "unhealthy; soaking");
    assert!(node.is_failing);
}

#[test]
fn overdue_first_report_to_a_new_leader_is_unreachable() {
    for (ms, expected) in [(1_000, "no report yet"), (4_000, "daemon unreachable")] {
        let node = first_node_in_plan(|_, host| {
            *host = HostView {
                silent_for_ms: Some(ms),
                ..HostView::default()
            };
        });
        assert_eq!(node.doing, expected);
    }
}

#[test]
fn attention_screen_shows_what_follows_its_headline() {
    let mut summary = summary(&mixed(), true);
    assert_eq!(summary.verdict, Verdict::Attention);
    summary.waits[0].next = Some("a rollback may follow".to_owned());
    let lines = screen(&summary, false);
    assert!(
        lines.contains(&"A rollback may follow.".to_owned()),
        "{lines:#?}"
    );
}

#[test]
fn status_is_not_ok_before_the_cluster_is_formed() {
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts: BTreeMap::new(),
        waits: Vec::new(),
        has_leader: false,
        peer_error: None,
        wall_ms: 0,
    };
    let state_read = StateRead {
        state: Arc::default(),
        stale_ms: None,
    };
    assert_eq!(Summary::new(&state_read, inputs).verdict, Verdict::Starting);
}

#[test]
fn preview_and_status_estimate_the_same_time() {
    let mut world = form_cluster(1, one_release());
    run_until_step(&mut world, Step::Draining);
    let mut view = world.view(world.log.leader.unwrap());
    for host in view.hosts.values_mut() {
        if let Liveness::Recent { sample, .. } = &mut host.liveness {
            let remarks = &mut Arc::make_mut(sample).remarks;
            remarks.restart_ms = Some(70_000);
            remarks.skips_balancer_waits = true;
        }
    }
    let state = leader_state(&mut world);
    let plan = state.plans.get_mut(&PlanId(1)).unwrap();
    plan.strategy = Strategy::default();
    plan.cost.first_drain_run_ms = None;
    let spec = Spec {
        release: plan.release.clone(),
        drain_ms: None,
        nodes: None,
        strategy: Strategy::default(),
        data: Default::default(),
        kept_waits: Default::default(),
    };
    let mut preview = predict(state, &view, &spec);
    for node in preview.waves.iter_mut().flatten() {
        node.forecast.skips_balancer_waits = true;
    }
    deduct_skipped_waits(&mut preview, &spec);
    assert_eq!(
        preview.takes_ms,
        3 * (70_000 + spec.strategy.deadlines.soak.0)
    );

    let hosts = view
        .hosts
        .into_iter()
        .map(|(name, host)| (name, host.into()));
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts: hosts.collect(),
        waits: Vec::new(),
        has_leader: true,
        peer_error: None,
        wall_ms: state.head.clock.wall_ms,
    };
    let read = StateRead {
        state: Arc::new(state.clone()),
        stale_ms: None,
    };
    let progress = Summary::new(&read, inputs).progress.unwrap();
    assert_eq!(progress.left_ms, Some(preview.takes_ms));
}

#[test]
fn rollback_estimate_has_the_slowest_rehearsal_and_every_restart() {
    let world = completed();
    let leader = world.log.leader.unwrap();
    let state = &world.member(leader).state;
    let estimate_ms = |rehearsal_ms: u64, restart_ms: u64| {
        let mut view = world.view(leader);
        for (factor, host) in (1_u64..).zip(view.hosts.values_mut()) {
            if let Liveness::Recent { sample, .. } = &mut host.liveness {
                let remarks = &mut Arc::make_mut(sample).remarks;
                remarks.rollback_rehearsal_ms = Some(factor * rehearsal_ms);
                remarks.rollback_restart_ms = Some(restart_ms);
            }
        }
        let hosts = view.hosts.into_iter();
        let inputs = SummaryInputs {
            cluster: "c".to_owned(),
            hosts: hosts.map(|(name, host)| (name, host.into())).collect(),
            waits: Vec::new(),
            has_leader: true,
            peer_error: None,
            wall_ms: state.head.clock.wall_ms,
        };
        let read = StateRead {
            state: Arc::new(state.clone()),
            stale_ms: None,
        };
        let update = Summary::new(&read, inputs).newest_update.unwrap();
        update.back_takes_ms
    };
    let typical_ms = estimate_ms(0, 5_000);
    assert_eq!(estimate_ms(10_000, 5_000), typical_ms + 30_000);
    assert_eq!(estimate_ms(0, 12_000), typical_ms + 3 * 7_000);
}

/// Returns the leader's summary after `change` has edited its state and its view.
fn summary_with(world: &World, change: impl FnOnce(&mut State, &mut ClusterView)) -> Summary {
    let leader = world.log.leader.unwrap();
    let mut state = world.member(leader).state.clone();
    let mut view = world.view(leader);
    change(&mut state, &mut view);
    let hosts = view.hosts.clone().into_iter();
    let inputs = SummaryInputs {
        cluster: "c".to_owned(),
        hosts: hosts.map(|(name, host)| (name, host.into())).collect(),
        waits: explain(&state, &view),
        has_leader: true,
        peer_error: None,
        wall_ms: state.head.clock.wall_ms,
    };
    let state_read = StateRead {
        state: Arc::new(state),
        stale_ms: None,
    };
    Summary::new(&state_read, inputs)
}

fn edit_samples(view: &mut ClusterView, edit: impl Fn(&mut Sample)) {
    for host in view.hosts.values_mut() {
        let Liveness::Recent { sample, .. } = &mut host.liveness else {
            panic!("the host should have a recent sample");
        };
        edit(Arc::make_mut(sample));
    }
}

#[test]
fn repeated_crashes_of_healthy_databases_are_the_headline() {
    let world = rolled_back();
    for (crashes, verdict) in [(1, Verdict::Ok), (2, Verdict::Attention)] {
        let summary = summary_with(&world, |_, view| {
            edit_samples(view, |it| it.remarks.recent_crashes = crashes);
        });
        assert_eq!(summary.verdict, verdict);
        let headline = screen(&summary, false).remove(0);
        let is_named = headline.contains("n1, n2, n3 have crashed a total of 6 times");
        assert_eq!(is_named, crashes == 2, "{headline}");
    }
}

#[test]
fn unhealthy_node_in_its_rollback_is_shown_before_its_loss() {
    let summary = summary_with(&rolling_back(), |state, view| {
        let plan = state.active_plan().unwrap();
        let is_rolling_back = |(_, it): &(_, &progress::Progress)| {
            matches!(it.status, progress::Status::RollingBack { .. })
        };
        let name = plan.nodes.iter().find(is_rolling_back).unwrap().0.clone();
        let loss = LostData::new("keys", None, LossCause::Overwritten);
        state.nodes.get_mut(&name).unwrap().losses.push(loss);
        let Liveness::Recent { sample, .. } = &mut view.hosts.get_mut(&name).unwrap().liveness
        else {
            panic!("the host should have a recent sample");
        };
        Arc::make_mut(sample).healthy = false;
    });
    let lines = screen(&summary, false);
    let position = |text: &str| {
        let found = lines.iter().position(|line| line.contains(text));
        found.unwrap_or_else(|| panic!("no `{text}` in {lines:#?}"))
    };
    assert_eq!(position("is being rolled back to 1.0.0"), 0);
    assert!(position("aegis-updates watch p-1") < position("may have lost data"));
}
